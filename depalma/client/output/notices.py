"""What a caller is told about its tasks besides their results: their output, warnings, and the files they left.

On a stdout or stderr that is a pipe or a file, output is data. So unlike the echo for a person (`echo.py`), nothing is
marked, folded or cut there. The output of an executor's call comes when the call has ended and before its result, so
that of two calls is never mixed. A call fails if a part of its output is missing.
"""

from __future__ import annotations

import codecs
import logging
import sys
import threading
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from depalma.client import api_call
from depalma.client.executors import worker_exits
from depalma.client.executors.worker_exits import PrivateWorkers
from depalma.client.http.connections import ConnectionPool
from depalma.client.jobs import calls
from depalma.client.output.console import is_notebook
from depalma.client.output.echo import Echo
from depalma.client.results.registry import ResultSink
from depalma.errors import DepalmaError
from depalma.model import JobSpec, JobView
from depalma.model.output import tail as output_tail
from depalma.model.output.task_warnings import warning_kind
from depalma.model.protocols.results import TaskResult

if TYPE_CHECKING:
    from depalma.client.routes.json_types import FunctionJobJson

log = logging.getLogger("depalma")

_CATCH_UP_S = 2.0
#: Each task of a large job may have a warning in other words. After so many, only new kinds are shown, up to as many.
_WARNINGS_OF_A_JOB = 5


class Expected(NamedTuple):
    """What is to be done with a job's results, besides showing their warnings."""

    is_echoed: bool
    workers: PrivateWorkers | None  #: The results tell where they are.
    is_passed_on: bool = False  #: The output goes to a pipe or a file as it is.

    @property
    def shows_output(self) -> bool:
        """Whether what the tasks print comes to this program's streams."""
        return self.is_echoed or self.is_passed_on

    @property
    def must_be_watched(self) -> bool:
        """Whether the results are needed even if the program never asks for them."""
        return self.shows_output or self.workers is not None


class Notices:
    """Looks at the results that one client receives, on their way to their sinks."""

    def __init__(self, connections: ConnectionPool, echo_by_default: bool | None) -> None:
        self.echo = Echo(connections)
        self.echo_by_default = echo_by_default  #: None: only in a terminal or a notebook
        self._expected: dict[int, Expected] = {}  #: jobs that have no sink yet
        self.connections = connections
        self._open: set[int] = set()  #: jobs of which results are still to come
        self._changed = threading.Condition()
        self._has_warned = False
        self._shown_warnings: set[str] = set()  #: of tasks; a loop of single calls would repeat them
        self._shown_kinds: dict[int, list[str]] = {}  #: of each of these warnings, by job

    def expect(
        self, job: int, echo: bool | None = None, spec: JobSpec | None = None, *, is_pool: bool = False
    ) -> Expected:
        """Notes a function job that was just submitted with the option `echo`.

        With `spec`, the program waits for the job's workers. `is_pool` says that it stands in for a local pool, whose
        processes write to their parent's streams whatever these are.
        """
        workers = None if spec is None else worker_exits.remember(self.connections, job, spec)
        expected = self._expected[job] = self.for_output(echo, is_pool=is_pool)._replace(workers=workers)
        return expected

    def for_output(self, echo: bool | None, *, is_pool: bool) -> Expected:
        """Returns what is to be done with the output of a job. The arguments are those of `expect`."""
        if echo is None:
            echo = self.echo_by_default
        if echo is not None:
            return Expected(echo, None)
        echo = _is_terminal() or is_notebook()
        return Expected(echo, None, is_pool and not echo)

    def show(self, job: int, results: Sequence[TaskResult], expected: Expected) -> Sequence[TaskResult]:
        """Shows what tasks have printed, and warns of left files. Returns their results, failed if output is lost."""
        if expected.is_echoed:
            self.echo.tasks_ended(job, results)
        elif expected.is_passed_on:
            results = [_pass_on(self.connections, job, result) for result in results]
        for result in results:
            if result.leftover_files:
                self.warn_of_files(job, result)
        return results

    def expect_rerun(self, job: FunctionJobJson) -> Expected:
        """Notes a function job that was just retried or copied. Its output is not shown."""
        expected = self._expected[job["id"]] = Expected(False, worker_exits.remember_rerun(self.connections, job))
        return expected

    def around(self, job: int, sink: ResultSink) -> ResultSink:
        """Wraps a job's result sink so that its results also cause echo and warnings.

        Of a job that `expect` was not told of, such as a command, only the warnings are shown.
        """
        expected = self._expected.pop(job, None)
        if expected is None:
            return _WarningSink(self, job, sink)
        self._open.add(job)
        if expected.is_echoed:
            self.echo.follow(job)
        return _NoticingSink(self, job, _WarningSink(self, job, sink, is_echoed=expected.is_echoed), expected)

    def catch_up(self, job: int) -> None:
        """Waits briefly for the last results of a job that is over, so that their output is shown before the program
        can end.
        """
        with self._changed:
            self._changed.wait_for(lambda: job not in self._open, _CATCH_UP_S)

    def close_job(self, job: int) -> None:
        """Notes that no more results of a job will come."""
        with self._changed:
            self._open.discard(job)
            self._changed.notify_all()

    def show_warning(self, job: int, source: str, warning: str, *, was_echoed: bool = False) -> None:
        """Logs the warning of a task, unless the caller has seen it already, or enough of that job."""
        with self._changed:
            if warning in self._shown_warnings:
                return
            kind, shown = warning_kind(warning), self._shown_kinds.setdefault(job, [])
            if len(shown) >= _WARNINGS_OF_A_JOB and (kind in shown or len(set(shown)) >= _WARNINGS_OF_A_JOB):
                return
            self._shown_warnings.add(warning)
            shown.append(kind)
        if not was_echoed:
            log.warning("depalma: %s: %s", source, warning)

    def show_warnings_of(self, view: JobView) -> None:
        """Logs the warnings in the view of an ended job, whose results the program may never ask for."""
        for warned in view.warned_tasks:
            source = f"job {view.id}" if view.tasks.total == 1 else f"task {view.id}.{warned.task}"
            for warning in warned.warnings:
                self.show_warning(view.id, source, warning)

    def warn_of_files(self, job: int, result: TaskResult) -> None:
        """Warns, once for each client, that a task has left files in its scratch directory."""
        if self._has_warned:
            return
        self._has_warned = True
        message = (
            f"task {job}.{result.task} left {result.leftover_files[0]!r} in its scratch directory on {result.host}, "
            'not in your working directory. Pass cwd="." if the hosts share your directory, '
            "or outputs=[...] to fetch such files from a durable call."
        )
        try:
            warnings.warn_explicit(message, UserWarning, "depalma", 0)
        except UserWarning:  # The program has made warnings errors, but this thread has nobody to raise one to.
            log.warning("depalma: %s", message)


class _WarningSink:
    """A `ResultSink` that shows the warnings of a job's results, and then passes the results on."""

    def __init__(self, notices: Notices, job: int, sink: ResultSink, *, is_echoed: bool = False) -> None:
        self._notices = notices
        self._job = job
        self._sink = sink
        self._is_echoed = is_echoed

    def deliver(self, results: Sequence[TaskResult]) -> None:
        for result in results:
            for warning in result.warnings:
                self._show_warning(result, warning)
        self._sink.deliver(results)

    def _show_warning(self, result: TaskResult, warning: str) -> None:
        """Logs a task's warning. Some are also in the task's output."""
        was_echoed = self._is_echoed and result.tail is not None and warning.encode() in result.tail.inline
        self._notices.show_warning(self._job, f"task {self._job}.{result.task}", warning, was_echoed=was_echoed)

    def ended(self, state: str) -> None:
        self._sink.ended(state)

    def broken(self, error: Exception) -> None:
        self._sink.broken(error)


class _NoticingSink:
    """A `ResultSink` that shows the output of a job's tasks, and then passes their results on."""

    def __init__(self, notices: Notices, job: int, sink: ResultSink, expected: Expected) -> None:
        self._notices = notices
        self._job = job
        self._sink = sink
        self._workers = expected.workers
        self._expected = expected
        self._count = 0

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Shows what the tasks have printed and warns of left files, and then passes the results on."""
        self._count += len(results)
        if self._workers is not None:
            self._workers.note(results)
        self._sink.deliver(self._notices.show(self._job, results, self._expected))

    def ended(self, state: str) -> None:
        self._close(is_job_over=True)
        self._sink.ended(state)

    def broken(self, error: Exception) -> None:
        self._close(is_job_over=False)
        self._sink.broken(error)

    def _close(self, *, is_job_over: bool) -> None:
        """Stops showing the job's output, and releases the threads that wait in `Notices.catch_up`."""
        if self._workers is not None:
            self._workers.note_last_result(is_job_over=is_job_over)
        if self._expected.is_echoed:
            # In a loop of single calls each is a job, and their lines are folded across these jobs.
            self._notices.echo.job_ended(self._job, sum_up=self._count > 1)
        self._notices.close_job(self._job)


def _is_terminal() -> bool:
    try:
        return sys.stdout.isatty()
    except (AttributeError, ValueError):  # There is no stdout, or it is closed.
        return False


def _pass_on(connections: ConnectionPool, job: int, result: TaskResult) -> TaskResult:
    """Writes the output of an ended task to this program's streams. Returns its result, failed if there is a gap."""
    for stream in ("stdout", "stderr") if result.tail is not None else ():
        try:
            _write(stream, _pieces(connections, f"{job}.{result.task}", result, stream))
        except DepalmaError as error:
            if result.state == "succeeded":
                result = replace(result, state="failed", result=None, error=f"its output is incomplete: {error}")
    return result


def _pieces(connections: ConnectionPool, task: str, result: TaskResult, stream: str) -> Iterator[bytes]:
    """Yields one stream of a task. Errors: DepalmaError, also after output that had a gap."""
    if result.tail is not None and result.tail.inline:
        yield output_tail.unpack(result.tail.inline).of(stream)[0]
        return
    offset, gap = 0, ""
    while True:
        chunk = api_call.run(calls.output_chunk(task, stream, offset, attempt=result.attempt), connections.call)
        gap = gap or chunk.note
        yield chunk.data
        if chunk.ended or chunk.next_offset <= offset:
            break
        offset = chunk.next_offset
    if gap:
        raise DepalmaError(gap)


def _write(name: str, pieces: Iterator[bytes]) -> None:
    """Writes bytes behind all that the program itself has printed. A stream that takes only text gets them decoded."""
    stream, decoder = getattr(sys, name), codecs.getincrementaldecoder("utf-8")("replace")
    for piece in filter(None, pieces):
        with suppress(OSError, ValueError, AttributeError):  # The stream is closed, or there is none.
            if hasattr(stream, "buffer"):
                stream.flush()
                stream.buffer.write(piece)
            else:
                stream.write(decoder.decode(piece))
            stream.flush()
