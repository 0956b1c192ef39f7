"""Shows the caller what its functions print.

A result says whether its task has printed, and brings short output with it. Longer output, and that of tasks that
still run, is read as `depalmactl logs` reads it. One thread does all this, and lives only while there is work.
"""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TypeVar

from depalma.client import api_call
from depalma.client.http.connections import ConnectionPool
from depalma.client.jobs import calls
from depalma.client.output.echo_lines import Line, LineSplitter, RepeatFilter
from depalma.client.process.background import start_thread
from depalma.errors import DepalmaError
from depalma.model.output import tail as output_tail
from depalma.model.protocols.results import TaskResult

T = TypeVar("T")
_STREAMS = ("stdout", "stderr")
#: Running tasks are read in rounds, with a pause after each task and after each round, to spare the leader.
_STEP_S, _ROUND_S = 0.05, 0.5
#: A round covers the oldest jobs and their first tasks. The output of the others is shown when they end.
_JOBS_PER_ROUND = _TASKS_PER_JOB = 32
#: Results wait this long for the output of their tasks, so that it is shown before the program goes on.
_HOLD_RESULTS_S = 1.0
_PIECE_BYTES = 1024 * 1024
_REQUEST_S = 10.0
_FINISH_S = 10.0


class _Attempt:
    """How far the output of one attempt was shown."""

    def __init__(self, task: str, number: int) -> None:
        self.task = task
        self.number = number
        self.splitters = {stream: LineSplitter() for stream in _STREAMS}


class Echo:
    """The output of the jobs of one client."""

    def __init__(self, connections: ConnectionPool) -> None:
        self._connections = connections
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._jobs: dict[int, None] = {}  #: those whose running tasks are read, oldest first
        self._ended: deque[tuple[str, TaskResult]] = deque()  #: tasks whose output is still to be shown
        self._wants_summaries = False  #: the counts of repeated lines are to be printed without delay
        # Only the echo thread uses the next two attributes, so they need no lock.
        self._running: dict[str, _Attempt] = {}
        self._repeats = RepeatFilter()

    def follow(self, job: int) -> None:
        """Begins to show what the running tasks of a job print."""
        with self._changed:
            self._jobs[job] = None
            self._wake()

    def tasks_ended(self, job: int, results: Iterable[TaskResult]) -> None:
        """Queues the remaining output of tasks that have ended.

        It blocks for a moment, so that output appears before the program sees the results, but not if the echo thread
        is already behind.
        """
        printed = [(f"{job}.{result.task}", result) for result in results if result.tail is not None]
        if not printed:
            return
        with self._changed:
            keeps_up = not self._ended
            self._ended.extend(printed)
            self._wake()
            if keeps_up:
                self._changed.wait_for(lambda: not self._ended or self._thread is None, _HOLD_RESULTS_S)

    def job_ended(self, job: int, *, sum_up: bool) -> None:
        """Stops polling a job's running tasks for output.

        With `sum_up`, the counts of repeated lines that were held back are printed at once, and not after FOLD_S.
        """
        with self._changed:
            self._jobs.pop(job, None)
            self._wants_summaries |= sum_up
            self._changed.notify_all()

    def finish(self) -> None:
        """Shows what is left of the tasks that have ended, and ends the thread."""
        with self._changed:
            thread = self._thread
            if thread is None:
                return
            self._jobs.clear()
            self._wants_summaries = True
            self._changed.notify_all()
        thread.join(_FINISH_S)
        with self._changed:
            unshown = [task for task, _ in self._ended]
            self._ended.clear()
        if unshown:
            _say(f"the output of {len(unshown)} more tasks is not shown; see `depalmactl logs {unshown[0]}`")

    def _wake(self) -> None:
        """Starts the echo thread if none runs, and tells it of new work. The caller holds the lock."""
        if self._thread is None:
            self._thread = start_thread(self._run, "depalma-echo")
        self._changed.notify_all()

    # ------------------------------------------------------------ the thread

    def _run(self) -> None:
        """Shows the output of ended tasks first, polls running tasks in between, and exits when no job is followed."""
        pauses = self._read_running_tasks()
        next_read_at = time.monotonic() + _ROUND_S
        while True:
            with self._changed:
                self._changed.wait_for(self._has_news, next_read_at - time.monotonic())
                if self._is_idle():
                    self._thread = None
                    self._wants_summaries = False
                    self._running.clear()
                    return
                ended = self._ended[0] if self._ended else None
                sum_up_all = self._wants_summaries and ended is None
                if sum_up_all:
                    self._wants_summaries = False
            if ended is not None:
                self._show_ended(*ended)
                with self._changed:
                    if self._ended and self._ended[0] is ended:  # `finish` may have given up meanwhile.
                        self._ended.popleft()
                    self._changed.notify_all()
            elif time.monotonic() >= next_read_at:
                next_read_at = next(pauses) + time.monotonic()
            _write(self._repeats.summaries(math.inf if sum_up_all else time.monotonic()))

    def _is_idle(self) -> bool:
        """Returns whether the echo thread may exit: no job is followed, and no output or count of repeats is due."""
        return not (self._jobs or self._ended or self._repeats.folded)

    def _has_news(self) -> bool:
        """Returns whether the echo thread has to act before its next poll of the running tasks."""
        return bool(self._ended) or self._wants_summaries or self._is_idle()

    def _read_running_tasks(self) -> Iterator[float]:
        """Reads one running task at each step, for ever, and yields the pause before the next step."""
        while True:
            with self._changed:
                jobs = list(islice(self._jobs, _JOBS_PER_ROUND))
            for job in jobs:
                attempts = []
                with contextlib.suppress(DepalmaError):  # The next round tries again.
                    views = self._call(calls.tasks(job, "running", _TASKS_PER_JOB))
                    attempts = [self._attempt(view.id, view.attempt) for view in views]
                yield _STEP_S
                for attempt in attempts:
                    if self._running.get(attempt.task) is not attempt:
                        continue  # It has ended during a pause, and all of it was shown.
                    with contextlib.suppress(DepalmaError):
                        self._read(attempt, has_ended=False)
                    if not any(splitter.offset for splitter in attempt.splitters.values()):
                        del self._running[attempt.task]  # Nobody tells this thread of the end of a silent task.
                    yield _STEP_S
            yield _ROUND_S

    def _attempt(self, task: str, number: int) -> _Attempt:
        """Returns the record of how much of an attempt's output was shown.

        If the task was retried, the rest of the earlier attempt's output is shown first.
        """
        known = self._running.get(task)
        if known is not None and known.number == number:
            return known
        if known is not None:
            with contextlib.suppress(DepalmaError):  # Its host may be lost.
                self._read(known, has_ended=True)
        self._running[task] = _Attempt(task, number)
        return self._running[task]

    def _show_ended(self, task: str, result: TaskResult) -> None:
        """Shows the unseen output of a task that has ended: from its result if the output came inline, or else by a
        request.
        """
        attempt = self._attempt(task, result.attempt)
        del self._running[task]
        try:
            if result.tail is None or not result.tail.inline:
                self._read(attempt, has_ended=True)
                return
            whole = output_tail.unpack(result.tail.inline)
            for stream, splitter in attempt.splitters.items():
                data, _ = whole.of(stream)
                self._show(task, stream, splitter.feed(data[splitter.offset :], is_last=True))
        except (DepalmaError, ValueError) as error:
            _say(f"the output of task {task} cannot be shown: {error}")

    def _read(self, attempt: _Attempt, *, has_ended: bool) -> None:
        """Downloads and shows the next piece of an attempt's stdout and stderr. Errors: DepalmaError."""
        for stream, splitter in attempt.splitters.items():
            request = calls.output_chunk(attempt.task, stream, splitter.offset, 0.0, attempt.number, _PIECE_BYTES)
            chunk = self._call(request)
            splitter.offset = chunk.next_offset
            if chunk.note:
                _say(chunk.note)
            self._show(attempt.task, stream, splitter.feed(chunk.data, is_last=has_ended))
            if has_ended and len(chunk.data) == _PIECE_BYTES and not chunk.ended:
                _say(f"the rest of this {stream} is not shown; see `depalmactl logs {attempt.task}`")

    def _show(self, task: str, stream: str, texts: list[str]) -> None:
        """Writes lines of a task to this program's streams, except those that the filter counts as repeats."""
        now = time.monotonic()
        _write([shown for text in texts for shown in self._repeats.take(task, Line(stream, text), now)])

    def _call(self, call: api_call.ApiCall[T]) -> T:
        return api_call.run(call, partial(self._connections.call, deadline_s=_REQUEST_S))


def _say(text: str) -> None:
    _write([Line("stderr", f"depalma: {text}")])


def _write(lines: list[Line]) -> None:
    """Writes lines to this program's stdout and stderr, escaping characters that their encoding lacks."""
    for name in _STREAMS:
        text = "".join(f"{line.text}\n" for line in lines if line.stream == name)
        if not text:
            continue
        stream = getattr(sys, name)
        encoding = getattr(stream, "encoding", None) or "utf-8"
        with contextlib.suppress(OSError, ValueError, AttributeError):  # The stream is closed, or there is none.
            stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
            stream.flush()
