"""`--joblog`: a line for each task that ended, in the format of GNU parallel, so that each resumes the other's."""

from __future__ import annotations

import hashlib
import os
import re
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, BinaryIO

import click

from depalma.files import whole_files
from depalma.model import saved_text

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskViewJson

_HEADING = b"Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n"
_ENTRY = re.compile(r"([0-9]{1,18})(?:\t[^\t]*){5}\t(-?[0-9]+)\t([0-9]+)\t")


def outcomes(path: str) -> dict[int, bool]:
    """Returns whether each task in a joblog has ever succeeded, by its number. Errors: click.UsageError, OSError."""
    try:
        data = whole_files.read(path, whole_files.LIST_BYTES)
    except FileNotFoundError:
        return {}
    if data and not data.removeprefix(b"\xef\xbb\xbf").startswith(b"Seq\t"):
        raise click.UsageError(f"{path}: not a joblog in UTF-8: line 1 does not begin with Seq and a tab")
    found: dict[int, bool] = {}
    # NUL stands for a line end within a command. What a crash has cut short is no entry: that task runs again.
    for text in saved_text.lines(saved_text.decode(data.replace(b"\0", b" "), path, keep_bytes=True)):
        if match := _ENTRY.match(text):
            found[int(match[1])] = found.get(int(match[1])) or match[2] == match[3] == "0"
    return found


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
                file.write(b"\n")
        file.flush()
        yield file


def line(number: int, task: TaskViewJson, command: str, printed_bytes: int) -> bytes:
    """Returns the joblog's line for a task that is over. A timeout, or a failure without a code, has the code -1."""
    ended_at = task["finished_at"] or 0.0
    started_at = task["started_at"] or ended_at
    code, signal = task["exit_code"] or 0, task["signal"] or 0
    if task["state"] == "timed_out" or (task["state"] != "succeeded" and not code and not signal):
        code = -1
    times = f"{started_at:.3f}\t{ended_at - started_at:10.3f}"
    cells = (number, task["host"], times, 0, printed_bytes, code, signal, command.replace("\n", "\0"))
    return "\t".join(map(str, cells)).encode("utf-8", "surrogateescape") + b"\n"
