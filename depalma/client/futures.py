"""Futures of remote tasks: real `concurrent.futures.Future`s.

For the base class they are pending until they are done, so that they can be cancelled while their task runs.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import TYPE_CHECKING, Any

from depalma.client.task_outcome import original_error, value_of
from depalma.errors import DepalmaError
from depalma.model import Payload
from depalma.model.wire import TaskResult

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    R = TypeVar("R", default=Any)  #: what a function returns
else:
    from typing import TypeVar

    R = TypeVar("R")

#: Runs `then(data)` with a payload's bytes (None without payload), in another thread if they must be fetched;
#: or `fail(error)` if they cannot be had.
WithData = Callable[[Payload | None, Callable[[bytes | None], None], Callable[[BaseException], None]], None]


class PendingFutures:
    """Futures that are not done, or whose callbacks still run."""

    def __init__(self) -> None:
        self._futures: set[TaskFuture] = set()
        self._emptied = threading.Condition()
        self.of_parent = False  #: this is a forked child, to which their results do not come

    def __len__(self) -> int:
        return len(self._futures)

    def add(self, future: TaskFuture) -> None:
        """Keeps a future until it is done."""
        future._pending = self
        self._futures.add(future)

    def discard(self, future: TaskFuture) -> None:
        """Forgets a future."""
        self._futures.discard(future)
        if not self._futures:
            with self._emptied:
                self._emptied.notify_all()

    def unsent(self) -> list[TaskFuture]:
        """Returns those that have no task yet."""
        return [future for future in self._futures.copy() if not future._job]

    def cancel(self) -> None:
        """Cancels all."""
        for future in self._futures.copy():
            if future.cancel():
                self.discard(future)  # Ctrl-C may have interrupted an earlier `cancel`

    def wait(self, timeout_s: float | None = None) -> bool:
        """Returns whether none was left in time."""
        with self._emptied:
            return self._emptied.wait_for(lambda: not self._futures, timeout_s)


class TaskFuture(Future[R]):
    """The future of one task. `host` and `attempt` tell where it ran, once it has."""

    def __init__(self, cancel_remotely: Callable[[int, int], None] | None = None) -> None:
        super().__init__()
        self.index = 0
        self.host = ""
        self.attempt = 0
        self._job = 0
        self._pending: PendingFutures | None = None
        self._cancel_remotely = cancel_remotely
        self.add_done_callback(_follow_cancellation)

    @property
    def job_id(self) -> int:
        """The job of its task; 0 while there is none."""
        self._await_job()
        return self._job

    @job_id.setter
    def job_id(self, job: int) -> None:
        self._became(job, self.index)

    @property
    def task_id(self) -> str:
        """Like `42.7`; empty until it was submitted."""
        return f"{self._job}.{self.index}" if self.job_id else ""

    def cancel(self) -> bool:
        """Cancels the task, which is stopped if it runs; does not wait for that. Returns False if it has ended."""
        return not self._is_parents() and super().cancel()

    def running(self) -> bool:
        """Returns whether the cluster has the task, queued or on a host."""
        return bool(self._job) and not self.done()

    def result(self, timeout: float | None = None) -> R:
        """Returns what the function returned. Errors: the task's, CancelledError, TimeoutError."""
        self._refuse_parents()
        try:
            return super().result(timeout)
        finally:
            del self  # or the traceback of its exception would keep it alive

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Returns the error of the task, if there is one. Errors: CancelledError, TimeoutError."""
        self._refuse_parents()
        return super().exception(timeout)

    def __repr__(self) -> str:
        if self.cancelled():
            state = "cancelled"
        elif not self.done():
            state = "pending"
        elif (error := super().exception()) is not None:
            state = f"raised {type(error).__name__}"
        else:
            state = f"returned {type(super().result()).__name__}"
        task = f" {self._job}.{self.index}" if self._job else ""
        return f"<TaskFuture{task} {state}{f' on {self.host}' if self.host else ''}>"

    # ------------------------------------------------------------ for the client

    def settle(self, job: int, result: TaskResult, with_data: WithData, *, original: bool) -> None:
        """Completes the future with the task's result. `original`: raise what the function raised, as executors do, not
        JobFailed."""
        self._job, self.index, self.host, self.attempt = job, result.task, result.host, result.attempt
        if not self.done():
            with_data(result.result, partial(self._arrived, result, original), self.fail)

    def fail(self, error: BaseException) -> None:
        """Completes it with an error, unless it was cancelled or is done."""
        self._complete(self.set_exception, error)

    def _arrived(self, result: TaskResult, original: bool, data: bytes | None) -> None:
        value, error = _unpickled(self._job, result, data, original)
        if error is None:
            self._complete(self.set_result, value)
        else:
            self.fail(error)

    def _complete(self, set_outcome: Callable[[Any], None], outcome: object) -> None:
        try:
            set_outcome(outcome)
            self._cancel_remotely = None
        except InvalidStateError:
            return  # it was cancelled
        finally:
            if self._pending is not None:
                self._pending.discard(self)

    def _became(self, job: int, index: int) -> None:
        """Notes which task it is; if it was cancelled while it was being sent, the cluster is told now."""
        self.index, self._job = index, job
        if self.cancelled():
            self._tell_cancelled()

    def _tell_cancelled(self) -> None:
        if self._job and (tell := self._cancel_remotely):  # two threads may both get here, which does no harm
            self._cancel_remotely = None
            tell(self._job, self.index)

    def _await_job(self) -> None:
        """Waits for the job's id, where one is promised."""

    def _is_parents(self) -> bool:
        return self._pending is not None and self._pending.of_parent and self in self._pending._futures

    def _refuse_parents(self) -> None:
        if self._is_parents() and self._state == "PENDING":  # not `done()`: a thread of the parent may have the lock
            raise DepalmaError(
                "this future was pending when the process forked, and its result goes to the parent: "
                "wait for it before the fork, or use client.job(future.job_id)"
            )


def _follow_cancellation(future: Any) -> None:
    """The first callback of each future."""
    if future.cancelled():
        future._tell_cancelled()
        future.set_running_or_notify_cancel()  # wakes `wait` and `as_completed`
        if future._pending is not None:
            future._pending.discard(future)


def _unpickled(job: int, result: TaskResult, data: bytes | None, original: bool) -> tuple[Any, BaseException | None]:
    """Returns the value of a task, or its error."""
    try:
        return value_of(job, result, data), None
    except DepalmaError as error:
        error.__traceback__ = None  # our frames tell nothing, and would keep a whole batch of results alive
        return None, original_error(error) if original else error
    except BaseException as error:  # unpickling runs user code
        error.add_note(f"while the result of task {job}.{result.task} was unpickled")
        return None, error


class MapFuture(TaskFuture[Any]):
    """A call of `Executor.map`. Its value is unpickled by who takes it, so that no other thread ever refers to it."""

    def take(self, timeout_s: float | None) -> Any:
        """Returns what the function returned. Errors: as `result`."""
        result, data = self.result(timeout_s)
        value, error = _unpickled(self._job, result, data, True)
        if error is not None:
            raise error
        return value

    def _arrived(self, result: TaskResult, original: bool, data: bytes | None) -> None:
        self._complete(self.set_result, (result, data))


class LoneFuture(TaskFuture[R]):
    """The future of `Client.submit`: it has a job of its own, which `cancel` cancels."""

    def __init__(self, with_data: WithData, cancel_remotely: Callable[[int], None]) -> None:
        super().__init__(lambda job, _: cancel_remotely(job))
        self._with_data = with_data
        self._answered: threading.Event | None = None  #: of a call that is sent in the background

    def _await_job(self) -> None:
        if not self._job and self._answered is not None and not self._is_parents():
            self._answered.wait()

    # ------------------------------------------------------------ sink

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Takes the one result."""
        for result in results:
            self.settle(self._job, result, self._with_data, original=False)

    def ended(self, state: str) -> None:
        """Fails if the job was forgotten before its result arrived."""
        # Not `done()`: a large result may still be downloaded.
        if state == "unknown":
            self.fail(DepalmaError(f"there is no job {self._job} (any more)"))

    def broken(self, error: Exception) -> None:
        """Fails: no result will come."""
        self.fail(error)
