"""Prints what the tasks of a map write: when each has ended, or as it comes."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, BinaryIO

import click

from depalma.client.routes import job_output
from depalma.ctl.failures import Failure
from depalma.ctl.follow_output import follow_attempt
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.task_contents import Contents
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.routes.json_types import TaskViewJson


class _Copy:
    """One stream of one attempt, and how much of it is read."""

    def __init__(self, sink: BinaryIO, tag: bytes, whole_lines: bool) -> None:
        self.offset = 0
        self._sink, self._tag, self._whole_lines = sink, tag, whole_lines
        #: The beginning of a line that is held back until its end arrives.
        self._unfinished = b""
        #: The last byte that was copied, which tells whether the next byte begins a line and needs the tag.
        self._last = b"\n"

    def write(self, data: bytes, *, is_end: bool = False) -> None:
        """Copies more output, with the tag before each line. With whole lines, a begun line waits until `is_end`."""
        self.offset += len(data)
        data = self._unfinished + data
        end = data.rfind(b"\n") + 1 if self._whole_lines and not is_end else len(data)
        data, self._unfinished = data[:end], data[end:]
        if self._tag and data:
            tagged = re.sub(rb"(?s)\n(?=.)|\r(?=[^\n])", lambda match: match[0] + self._tag, self._last + data)
            data, self._last = tagged[1:], data[-1:]
        self._sink.write(data)
        self._sink.flush()


class Printer:
    """Copies the tasks' stdout and stderr to ours. `tag_of` gives the text before the lines of a task, by its index."""

    def __init__(self, session: CliSession, tag_of: Callable[[int], str], *, live: bool, whole_lines: bool) -> None:
        self.live = live  #: also of tasks that still run
        self.incomplete: set[int] = set()  #: tasks of whose output something could not be had
        self._session, self._tag_of, self._whole_lines = session, tag_of, whole_lines
        self._begun: dict[int, tuple[int, dict[str, _Copy]]] = {}  #: attempt and streams, by task

    def print_new(self, task: TaskViewJson) -> None:
        """Prints what a running task has written since the last call."""
        for stream, copy in self._copies(task).items():
            call = job_output.logs(task["id"], stream, attempt=task["attempt"], offset=copy.offset, raw=True)
            answer = self._session.run(call)
            if answer.status < 400 and "depalma-note" not in answer.headers:  # `print_rest` reports gaps.
                copy.write(answer.body)

    def print_rest(self, task: TaskViewJson, contents: Contents) -> int:
        """Prints what is left of a task that has ended; returns the bytes of its stdout."""
        copies = self._copies(task)
        self._finish(task, contents)
        return copies["stdout"].offset

    def _finish(self, task: TaskViewJson, contents: Contents, *, counts_gaps: bool = True) -> None:
        """Prints the rest of the attempt that a task's output was begun with. `contents` are of that attempt."""

        def missing(text: str) -> None:
            """Tells of output that is lost, and marks the task so that the map fails and the joblog lacks it."""
            if counts_gaps:
                self.incomplete.add(task["index"])
                click.echo(f"error: {clean(text)}", err=True)

        attempt, copies = self._begun.pop(task["index"])
        for stream, copy in copies.items():
            if stream in contents:
                copy.write(contents[stream][copy.offset :], is_end=True)
                continue
            try:
                for chunk in follow_attempt(self._session, task["id"], stream, attempt, missing, copy.offset):
                    copy.write(chunk.data)
            except (Failure, Rejected) as error:
                missing(str(error))
            copy.write(b"", is_end=True)

    def _copies(self, task: TaskViewJson) -> dict[str, _Copy]:
        """Returns, by stream, the objects that copy the output of a task's current attempt, and creates them if needed.

        If the task has been retried since the last call, the rest of the earlier attempt's output is printed first.
        """
        index = task["index"]
        if index in self._begun and self._begun[index][0] != task["attempt"]:
            # The output of a lost attempt breaks off in any case, and a map must outlive a host.
            lost = [one["number"] for one in task["attempts"] if one["state"] == "lost"]
            self._finish(task, {}, counts_gaps=self._begun[index][0] not in lost)
        if index not in self._begun:
            tag = self._tag_of(index).encode("utf-8", "surrogateescape")
            sinks = {"stdout": sys.stdout.buffer, "stderr": sys.stderr.buffer}
            copies = {stream: _Copy(sink, tag, self._whole_lines) for stream, sink in sinks.items()}
            self._begun[index] = task["attempt"], copies
        return self._begun[index][1]
