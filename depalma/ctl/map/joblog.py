"""`--joblog`: a line for each task that ended, in the format of GNU parallel, so that each resumes the other's."""

from __future__ import annotations

import codecs
import hashlib
import os
import re
import shlex
import socket
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO

import click

from depalma.common.files import whole_files
from depalma.model.task_states import CUT_SHORT_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskViewJson

_HEADING = b"Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n"
_ENTRY = re.compile(r"^([0-9]{1,18})\t([^\t\n]*)(?:\t[^\t\n]*){4}\t(-?[0-9]+)\t([0-9]+)\t(.*?)\r?\n", re.MULTILINE)
#: The host of an entry that GNU parallel has written for its own machine.
_OF_PARALLEL = ":"


def left_to_run(path: str, commands: Iterable[str], *, failed_too: bool) -> list[int]:
    """Returns the numbers, from 1, of the commands that a joblog does not list; `failed_too` counts only successes.

    The log's numbers only tell equal commands apart, since the list may have changed.
    Errors: click.UsageError, OSError.
    """
    logged = _entries(path, only_succeeded=failed_too)
    left = []
    for number, command in enumerate(commands, 1):
        if logged.pop((number, command), None) is None:
            left.append((number, command))
    # Each entry that is left excuses one task, so that a repeated argument runs as often as it is given.
    ours = Counter(command for (_, command), host in logged.items() if host != _OF_PARALLEL)
    parallels = Counter(_words(command) for (_, command), host in logged.items() if host == _OF_PARALLEL)
    numbers = []
    for number, command in left:
        if ours[command]:
            ours[command] -= 1
        elif parallels and parallels[words := _words(command)]:
            parallels[words] -= 1
        else:
            numbers.append(number)
    return numbers


def _entries(path: str, *, only_succeeded: bool) -> dict[tuple[int, str], str]:
    """Returns the host of each task in a joblog, by its number and command. Errors: click.UsageError, OSError."""
    try:
        data = whole_files.read(path, whole_files.LIST_BYTES).removeprefix(codecs.BOM_UTF8)
    except FileNotFoundError:
        return {}
    if data and not data.startswith(b"Seq\t"):
        raise click.UsageError(f"{path}: not a joblog in UTF-8: line 1 does not begin with Seq and a tab")
    # NUL stands for a line end within a command. What a crash has cut short is no entry: that task runs again.
    return {
        (int(number), command.replace("\0", "\n")): host
        for number, host, code, signal, command in _ENTRY.findall(data.decode("utf-8", "surrogateescape"))
        if code == signal == "0" or not only_succeeded
    }


def _words(command: str) -> tuple[str, ...]:
    """Returns a command without its quotes, of which GNU parallel writes more than we do."""
    try:
        return tuple(shlex.split(command))
    except ValueError:
        return (command,)


def tag_of(path: str) -> str:
    """Returns the tag by which the jobs that write this log are found."""
    place = os.fsencode(f"{socket.gethostname()}:{os.path.realpath(path)}")
    return "joblog-" + hashlib.sha256(place).hexdigest()[:12]


@contextmanager
def opened(path: str, *, append: bool) -> Iterator[BinaryIO]:
    """Yields the log, ready for its next line; `-` is stdout. Errors: OSError."""
    if path == "-":
        sys.stdout.buffer.write(_HEADING)
        yield sys.stdout.buffer
        return
    with open(path, "a+b") if append else open(path, "wb") as file:
        if not (append and file.tell()):
            file.write(_HEADING)
        else:
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":
                file.write(b" (cut short)\n")  # The beginning of one command may be the whole of another.
        file.flush()
        yield file


def line(number: int, task: TaskViewJson, command: str, printed_bytes: int) -> bytes:
    """Returns the joblog's line for a task that is over. A timeout, or a failure without a code, has the code -1."""
    ended_at = task["finished_at"] or 0.0
    started_at = task["started_at"] or ended_at
    code, signal = task["exit_code"] or 0, task["signal"] or 0
    if task["state"] in CUT_SHORT_STATES:  # `--resume-failed` must not run it again.
        code, signal = 0, 0
    elif task["state"] == "timed_out" or (task["state"] != "succeeded" and not code and not signal):
        code = -1
    times = f"{started_at:.3f}\t{ended_at - started_at:10.3f}"
    cells = (number, task["host"], times, 0, printed_bytes, code, signal, command.replace("\n", "\0"))
    return "\t".join(map(str, cells)).encode("utf-8", "surrogateescape") + b"\n"
