"""The results of one job that have arrived, for `JobHandle` and `AsyncJobHandle`."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from depalma.errors import DepalmaError
from depalma.model.protocols.results import TaskResult

if TYPE_CHECKING:
    from depalma.client.executors.futures import JobTaskFuture


class JobResults:
    """A result sink that keeps everything, by index and in order of arrival, and completes the futures of the tasks."""

    def __init__(self, job: int, *, notify: Callable[[], None] | None = None) -> None:
        self.job = job
        self.process = os.getpid()  #: a forked child gets nothing here
        self.by_index: dict[int, TaskResult] = {}
        self.order: list[TaskResult] = []
        self.state = ""  #: final state of the job; empty until then
        self.error: Exception | None = None
        self.futures: dict[int, JobTaskFuture] = {}  #: by index; only those that somebody has asked for
        self._is_read: bool | None = None  #: whether the program gets values from here; None: not decided yet
        self._changed = threading.Condition()
        self._notify = notify  #: wakes waiters of an event loop

    # ------------------------------------------------------------ sink

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Stores results that have arrived, and wakes the waiters."""
        with self._changed:
            for result in results:
                self.by_index[result.task] = result
            self.order += results
            awaited = [result for result in results if result.task in self.futures] if self.futures else ()
        self._tell()
        for result in awaited:
            self.futures[result.task]._take(result)

    def ended(self, state: str) -> None:
        """Notes the job's final state, and wakes the waiters. For `unknown`, they get an error."""
        with self._changed:
            if state == "unknown":
                self.error = DepalmaError(f"there is no job {self.job} (any more), or its results were removed")
            self.state = state
        self._tell()
        self._fail_futures()

    def broken(self, error: Exception) -> None:
        """Notes the error that has ended the result stream, and wakes the waiters, which raise it."""
        with self._changed:
            self.error = error
        self._tell()
        self._fail_futures()

    def needs_values(self) -> bool:
        """Returns whether results still have to come with their values."""
        return self._is_read is not False

    def _fail_futures(self) -> None:
        """Fails the futures of the tasks whose results have not come, and never will."""
        with self._changed:
            left = [future for index, future in self.futures.items() if index not in self.by_index]
        for future in left:
            future.fail(self.lack_of(future.index))

    def _tell(self) -> None:
        """Wakes the threads and the coroutines that wait for results."""
        with self._changed:
            self._changed.notify_all()
        if self._notify is not None:
            self._notify()

    # ------------------------------------------------------------ for those who wait

    def begin_reading(self) -> bool:
        """Notes that the program gets values from here. Returns False if it is too late, after `give_up_values`."""
        with self._changed:
            self._is_read = self._is_read is not False
            return self._is_read

    def give_up_values(self) -> bool:
        """Does without the values that are yet to come, unless they are read. Returns whether that is new."""
        with self._changed:
            if self._is_read is not None or self.over:
                return False
            self._is_read = False
            return True

    def adopt(self, future: JobTaskFuture) -> JobTaskFuture:
        """Completes a future with the result of its task, now or later. Returns it, or that of a quicker thread."""
        with self._changed:
            if (earlier := self.futures.setdefault(future.index, future)) is not future:
                return earlier
            result, is_over = self.by_index.get(future.index), self.over
        if result is not None:
            future._take(result)
        elif is_over:
            future.fail(self.lack_of(future.index))
        return future

    def lack_of(self, index: int) -> Exception:
        """Returns why a task has no result here, although no more results will come."""
        return self.error or DepalmaError(f"job {self.job} is {self.state} without an outcome of task {index}")

    @property
    def over(self) -> bool:
        """Whether no more results will come."""
        return bool(self.state) or self.error is not None

    def ready(self, index: int) -> bool:
        """Returns whether task `index` has ended, or no result of it can come any more."""
        return index in self.by_index or self.over

    def arrived(self, position: int) -> bool:
        """Returns whether more than `position` results have arrived, or no more will."""
        return len(self.order) > position or self.over

    def wait(self, until: Callable[[], bool], timeout_s: float | None) -> None:
        """Waits until a condition holds, and checks it whenever a result or the job's end arrives.

        Errors: TimeoutError.
        """
        with self._changed:
            if not until() and not self._changed.wait_for(until, timeout_s):
                raise TimeoutError(f"job {self.job} has {len(self.order)} results after {timeout_s:g} s")

    def at_index(self, index: int) -> TaskResult | None:
        """Returns the result of a task; None if the job is over without one. Errors: why no results come."""
        result = self.by_index.get(index)
        if result is None and self.error is not None:
            raise self.error
        return result

    def at_position(self, position: int) -> TaskResult | None:
        """Returns the result that came at `position`; None if the job is over. Errors: why no results come."""
        if position < len(self.order):
            return self.order[position]
        if self.error is not None:
            raise self.error
        return None
