"""Futures of remote tasks: real `concurrent.futures.Future`s.

Programs pass these futures to `concurrent.futures.wait` and to other libraries, so they must be subclasses of `Future`.
But a `Future` that is running cannot be cancelled, whereas a remote task can be stopped. So for the base class they
stay pending until they are done, and `running` is overridden.

A future can be cancelled, or become the argument of another call, before its own call was sent and has a task.
`_became` therefore passes a cancellation on later, and pickles refer to a future by a key of this process, and not by
the id of its task. Passing each value through the client was rejected, because a pipeline would then stop with the
client (docs/adr/0043).
"""

from __future__ import annotations

import itertools
import pickle
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from depalma.client.functions import ItemOfJob
from depalma.client.results.task_outcome import pool_error, value_of
from depalma.errors import DepalmaError, JobCancelled
from depalma.model import Payload
from depalma.model.protocols.results import TaskResult
from depalma.shipping import repeatable, source_results
from depalma.shipping.pickling import PROTOCOL, FutureArgument, Nested, Packed, ResultOfTask
from depalma.shipping.rebuilding import Applied
from depalma.shipping.results import Data

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    from depalma.client.http.connections import ConnectionPool

    R = TypeVar("R", default=Any)  #: what a function returns
else:
    from typing import TypeVar

    R = TypeVar("R")

#: A result of this size that is an argument of another call is downloaded only if the program asks for it.
_INTERMEDIATE_BYTES = 1 << 20
#: Returns what names a future, or another value, in the calls of this process.
new_key = itertools.count().__next__

#: Runs `then(data)` with a payload's bytes (None without payload), in another thread if they must be fetched;
#: or `fail(error)` if they cannot be had.
WithData = Callable[[Payload | None, Callable[[Data | None], None], Callable[[BaseException], None]], None]
#: Returns the bytes of a payload; None without payload. A value that is computed again may exceed the timeout.
Download = Callable[[Payload | None, float | None], Data | None]


class ResultFetcher(Protocol):
    """What a future needs of `ClientCore`: the two ways to get the bytes of a result."""

    @property
    def with_data(self) -> WithData: ...

    @property
    def download(self) -> Download: ...


class _RemoteValue:
    """The value of a future that is done, which stays on the cluster until the program asks for it."""

    def __init__(self, job: int, result: TaskResult, download: Download, *, original: bool) -> None:
        self._download = download
        self._job, self._result = job, result
        self._original = original  #: errors are those that the function raised, and not JobFailed
        self._values: list[Any] = []  #: Threads that ask at once each download it, and all return the first.

    def get(self, timeout_s: float | None, *, keeps: bool = True) -> Any:
        """Downloads and unpickles the value unless it was kept, and returns it.

        After an error the next call tries again.
        """
        if not self._values:
            data = self._download(self._result.result, timeout_s)
            value, error = _unpickled(self._job, self._result, data, self._original)
            if error is not None:
                raise error
            if not keeps:
                return value
            self._values.append(value)
            del self._values[1:]
        return self._values[0]


class PendingFutures:
    """Futures that are not done, or whose callbacks still run."""

    def __init__(self, connections: ConnectionPool) -> None:
        self.connections = connections
        self.endpoints = connections.endpoints  #: of their cluster
        self.sender: threading.Thread | None = None  #: the thread that submits their calls, if it also runs callbacks
        self._futures: set[TaskFuture] = set()
        self._changed = threading.Condition()
        self.of_parent = False  #: this is a forked child, to which their results do not come

    def __len__(self) -> int:
        return len(self._futures)

    def add(self, future: TaskFuture) -> None:
        """Keeps a future alive, and counts it as pending, until it is done."""
        future._pending = self
        self._futures.add(future)

    def discard(self, future: TaskFuture) -> None:
        """Forgets a future, and wakes the threads in `wait` if it was the last."""
        self._futures.discard(future)
        if not self._futures:
            with self._changed:
                self._changed.notify_all()

    def unsent(self) -> list[TaskFuture]:
        """Returns the futures whose calls have no task on the cluster yet."""
        return [future for future in self._futures.copy() if not future._job]

    def jobs(self) -> set[int]:
        """Returns the ids of the jobs that the pending futures belong to."""
        return {future._job for future in self._futures.copy() if future._job}

    def note_sent(self) -> None:
        """Wakes the threads in `wait_until_sent`, after a batch of calls was sent or has failed."""
        with self._changed:
            self._changed.notify_all()

    def wait_until_sent(self, future: TaskFuture) -> None:
        """Waits until a future has a task, or is known never to get one.

        It returns at once in the sender thread and in a forked child, where the wait would never end.
        """
        if not self.of_parent and self.sender is not threading.current_thread():
            with self._changed:
                self._changed.wait_for(lambda: future._job or future._refusal is not None or future.done())

    def cancel(self) -> None:
        """Cancels all pending futures."""
        for future in self._futures.copy():
            if future.cancel():
                self.discard(future)  # Ctrl-C may have interrupted an earlier `cancel`

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until no future is pending. Returns False after the timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._futures, timeout_s)


class TaskFuture(Future[R], FutureArgument):
    """The future of one task. `host` and `attempt` tell where it ran, once it has.

    It may stand anywhere in the arguments of another call, whose task then waits for it and gets its value.
    """

    _modules: frozenset[str] = frozenset()  #: the user's modules of its call, which its value may need too
    _small_result = b""  #: the pickle of its value, if that came inline
    _is_argument = False
    _is_large = False  #: its value has to be downloaded
    _refusal: BaseException | None = None  #: why its call could not be submitted
    _direct: Any = None  #: the `Handle` of a call that skips the log (direct/direct_job.py)

    def __init__(self, cancel_remotely: Callable[[int, int], None] | None = None) -> None:
        super().__init__()
        self.index = 0
        self.host = ""
        self.attempt = 0
        self._job = 0
        self._key = new_key()  #: what the pickles of other calls name it by
        self._pending: PendingFutures | None = None
        self._cancel_remotely = cancel_remotely
        self.add_done_callback(_follow_cancellation)

    @property
    def job_id(self) -> int:
        """The job of its task; 0 while there is none."""
        self._await_job()
        return self._job or (int(self._direct.job_id) if self._direct is not None else 0)

    @job_id.setter
    def job_id(self, job: int) -> None:
        self._became(job, self.index)

    @property
    def task_id(self) -> str:
        """Like `42.7`; empty until it was submitted."""
        if self._direct is not None:
            return str(self._direct.pilot)
        return f"{self._job}.{self.index}" if self.job_id else ""

    def cancel(self) -> bool:
        """Cancels the task, which is stopped if it runs; does not wait for that. Returns False if it has ended."""
        return not self._is_parents() and super().cancel()

    def running(self) -> bool:
        """Returns whether the cluster has the task, queued or on a host."""
        return bool(self._job or self._direct) and not self.done()

    def result(self, timeout: float | None = None) -> R:
        """Returns what the function returned. Errors: the task's, CancelledError, TimeoutError.

        A large value is downloaded only now if the future is a job's, or an argument of another call.
        """
        self._refuse_parents()
        try:
            value = super().result(timeout)
            if type(value) is _RemoteValue:
                remote: Any = value
                value = remote.get(timeout)
            return value
        finally:
            del self  # or the traceback of its exception would keep it alive

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Returns the error of the task, if there is one. Errors: CancelledError, TimeoutError."""
        self._refuse_parents()
        return super().exception(timeout)

    def run_here(self) -> R:
        """Runs the call again in this process, as it was submitted, so that a debugger can look into it.

        Returns its value. The task and the future stay as they are.
        Errors: what the call raises; HostMismatch; Rejected (not_authorised, no_result, not_finished, result_gone).
        """
        from depalma.client import replay  # Few programs need it.

        if self._direct is not None:
            raise DepalmaError("a call with durable=False is not stored, so call its function here yourself")
        if self._await_task() is not None or self._pending is None:
            raise DepalmaError("the cluster has not got this call, so it cannot be run here") from self._refusal
        value: R = replay.run_here(self._pending.connections, self.task_id)
        return value

    def __repr__(self) -> str:
        if self.cancelled():
            state = "cancelled"
        elif not self.done():
            state = "pending"
        elif (error := super().exception()) is not None:
            state = f"raised {type(error).__name__}"
        elif type(super().result()) is _RemoteValue:
            state = "succeeded"
        else:
            state = f"returned {type(super().result()).__name__}"
        task = f" {self.task_id}" if self._job else ""
        return f"<TaskFuture{task} {state}{f' on {self.host}' if self.host else ''}>"

    # ------------------------------------------------------------ for the client

    def settle(
        self, job: int, result: TaskResult, with_data: WithData, *, original: bool, download: Download | None = None
    ) -> None:
        """Completes the future with the task's result.

        With `original` it raises what the function raised, as executors do, and not JobFailed. With `download`, a large
        value that may never be wanted stays on the cluster until `result` is called.
        """
        self._job, self.host, self.attempt = job, result.host, result.attempt
        if self._direct is None:
            self.index = result.task
        else:
            self._direct.pilot = f"{job}.{result.task}"
        if self.done():
            return
        payload = result.result
        if payload is not None and result.state == "succeeded":
            self._small_result = payload.inline
            is_intermediate = self._is_argument and payload.size_bytes >= _INTERMEDIATE_BYTES
            if download is not None and payload.digest and (is_intermediate or self._direct is not None):
                self._leave_remote(result, download, original)
                return
        with_data(payload, partial(self._arrived, result, original), self.fail)

    def fail(self, error: BaseException) -> None:
        """Completes the future with an error, unless it was cancelled or is done."""
        self._complete(self.set_exception, error)

    def _result_once(self, timeout_s: float | None) -> Any:
        """Returns what `result` does, but keeps no value that it has to download."""
        value = super().result(timeout_s)
        return value.get(timeout_s, keeps=False) if isinstance(value, _RemoteValue) else value

    def _as_argument(self) -> Nested:
        """Returns what stands for this future in the pickle of another call, and marks it as an argument.

        A large value of such a future stays on the cluster until the program asks for it.
        """
        self._is_argument = True
        return self._reference()

    def _reference(self) -> Nested:
        """Returns what stands for this future in the pickle of another call.

        A small value that has arrived already is embedded, so that the other task need not depend on this one.
        """
        if self._small_result and self._direct is None and repeatable.future_keys.get() is None:
            return _result_of_task(Packed(self._small_result), self._modules)
        return _placeholder(_value_of(self), (self,), self._modules)

    def _as_future(self) -> TaskFuture:
        """Returns itself, as a `TaskReference` returns the future of its task."""
        return self

    def _await_task(self) -> BaseException | None:
        """Waits until the cluster has this future's task, and returns None.

        If it never will, returns the error for the calls that need its value.
        """
        if not self._job and self._pending is not None:
            self._pending.wait_until_sent(self)
        if self._job:
            return None
        if self._refusal is not None:
            return self._refusal
        if self.cancelled():
            return JobCancelled("the call depends on another one, which was cancelled before it was submitted")
        return DepalmaError("a future among the arguments is not submitted yet: call flush() on its executor first")

    def _leave_remote(self, result: TaskResult, download: Download, original: bool) -> None:
        """Completes the future without downloading its value. `result` downloads it when it is called."""
        self._is_large = result.result is not None and bool(result.result.digest)
        self._complete(self.set_result, _RemoteValue(self._job, result, download, original=original))

    def _arrived(self, result: TaskResult, original: bool, data: Data | None) -> None:
        """Unpickles the downloaded result, and completes the future with its value or its error."""
        value, error = _unpickled(self._job, result, data, original)
        if error is None:
            self._complete(self.set_result, value)
        else:
            self.fail(error)

    def _complete(self, set_outcome: Callable[[Any], None], outcome: object) -> None:
        """Sets the result or the exception unless the future was cancelled, and stops counting the future as
        pending."""
        try:
            set_outcome(outcome)
            self._cancel_remotely = None
        except InvalidStateError:
            return  # it was cancelled
        finally:
            if self._pending is not None:
                self._pending.discard(self)

    def _became(self, job: int, index: int) -> None:
        """Notes the job and the index of the task that the future's call has become.

        If the future was cancelled while its call was being sent, the task is cancelled now.
        """
        self.index, self._job = index, job
        if self.cancelled():
            self._tell_cancelled()

    def _tell_cancelled(self) -> None:
        """Queues the cancellation of the future's task on the cluster, once, if it has a task yet."""
        if self._job and (tell := self._cancel_remotely):  # two threads may both get here, which does no harm
            self._cancel_remotely = None
            tell(self._job, self.index)

    def _await_job(self) -> None:
        """Waits until `job_id` is known. Only a `LoneFuture` promises that, so this does nothing."""

    def _is_parents(self) -> bool:
        """Returns whether this process is a forked child, and the future was pending at the fork."""
        return self._pending is not None and self._pending.of_parent and self in self._pending._futures

    def _refuse_parents(self) -> None:
        """Raises DepalmaError for a future that was pending at a fork, since waiting for it in the child would never
        end.
        """
        if self._is_parents() and self._state == "PENDING":  # not `done()`: a thread of the parent may have the lock
            raise DepalmaError(
                "this future was pending when the process forked, and its result goes to the parent: "
                "wait for it before the fork, or use client.job(future.job_id)"
            )


class TaskReference(FutureArgument, ItemOfJob):
    """A task of a job as the argument of another call. Unlike a future, it never gets the result, and costs little.

    It has those members of a `TaskFuture` that a submission looks at.
    """

    def __init__(self, handle: Any, index: int, key: int) -> None:
        self._handle = handle  #: the job's `TaskSequence`
        self._job: int = handle.id
        self.index = index
        self._key = key
        self._pending: PendingFutures = handle._core.job_futures
        self._modules: frozenset[str] = handle._modules

    def _as_argument(self) -> Nested:
        return _placeholder(_value_of(self), (self,), self._modules)

    def _as_future(self) -> TaskFuture:
        """Returns the future of the task, for a call with `durable=False`, whose program has to fetch the value."""
        future: TaskFuture = self._handle._future(self._handle._watched(), self.index)
        return future

    def _await_task(self) -> None:
        """Returns at once, since the cluster has the task."""

    def done(self) -> bool:
        """Returns False, since no result ever comes here."""
        return False

    def __eq__(self, other: object) -> bool:
        return type(other) is TaskReference and {**vars(self), "_handle": None} == {**vars(other), "_handle": None}

    def __hash__(self) -> int:
        return hash((self._job, self.index))

    def __repr__(self) -> str:
        return f"task {self._job}.{self.index}"


def values_of(tasks: Sequence[TaskFuture | TaskReference], modules: frozenset[str]) -> Nested:
    """Returns what stands in the pickle of a call for the list of the values of these tasks."""
    return _placeholder([_value_of(task) for task in tasks], tasks, modules)


def _value_of(task: TaskFuture | TaskReference) -> Applied:
    """Returns what a worker unpickles as the value of a task."""
    keys = repeatable.future_keys.get()
    return Applied(source_results.value_of, task._key if keys is None else keys.setdefault(task, -1 - len(keys)))


def _placeholder(value: object, tasks: Sequence[TaskFuture | TaskReference], modules: frozenset[str]) -> Nested:
    """Returns what stands in the pickle of a call for a value that a worker makes from the results of these tasks."""
    data = Packed(pickle.dumps(value, PROTOCOL))
    data.futures = tuple(tasks)
    return _result_of_task(data, modules)


def _result_of_task(data: Packed, modules: frozenset[str]) -> Nested:
    data.modules = modules
    data.has_definitions = True  # The value is not known, so it may hold classes of the script.
    return ResultOfTask(data)


def _follow_cancellation(future: Any) -> None:
    """Cancels the task of a cancelled future, and wakes the threads that wait for it.

    This is the first callback of each future.
    """
    if future.cancelled():
        future._tell_cancelled()
        if future._direct is not None:
            future._direct.cancel()
        future.set_running_or_notify_cancel()  # wakes `wait` and `as_completed`
        if future._pending is not None:
            future._pending.discard(future)


def _unpickled(job: int, result: TaskResult, data: Data | None, original: bool) -> tuple[Any, BaseException | None]:
    """Returns the value of a task and None, or None and the task's error.

    With `original`, the error is what the function has raised, and not the `JobFailed` around it.
    """
    try:
        return value_of(job, result, data), None
    except DepalmaError as error:
        error.__traceback__ = None  # our frames tell nothing, and would keep a whole batch of results alive
        return None, pool_error(error, result) if original else error
    except BaseException as error:  # unpickling runs user code
        error.add_note(f"while the result of task {job}.{result.task} was unpickled")
        return None, error


class MapFuture(TaskFuture[Any]):
    """The future of a call of `Executor.map`.

    The consumer unpickles its value, so that no thread of the client ever refers to that value.
    """

    def take(self, timeout_s: float | None) -> Any:
        """Waits for the task, downloads its value if that has stayed on the cluster, and unpickles it.

        Errors: as `result`.
        """
        result, data = self.result(timeout_s)
        value, error = _unpickled(self._job, result, data(timeout_s) if callable(data) else data, True)
        if error is not None:
            raise error
        return value

    def _arrived(self, result: TaskResult, original: bool, data: Data | None) -> None:
        """Completes the future with the task's result and its bytes. `take` unpickles them in the consumer's thread."""
        self._complete(self.set_result, (result, data))

    def _leave_remote(self, result: TaskResult, download: Download, original: bool) -> None:
        """Completes the future with a function that downloads the result, which `take` calls."""
        self._complete(self.set_result, (result, partial(download, result.result)))


class JobTaskFuture(TaskFuture[R]):
    """The future that a job's handle gives for one of its tasks.

    Its value is neither downloaded nor unpickled before `result` is called, and never goes into another call from here.
    """

    def __init__(
        self,
        core: ResultFetcher,
        job: int,
        index: int,
        cancel_remotely: Callable[[int, int], None],
        as_argument: Callable[[int], Nested],
    ) -> None:
        super().__init__(cancel_remotely)
        self._job, self.index = job, index
        self._core = core
        self._task_as_argument = as_argument

    def _take(self, result: TaskResult) -> None:
        """Completes the future with a result of its task, unless an earlier one has done so."""
        if self.done():
            return
        if result.state == "succeeded":
            self.host, self.attempt = result.host, result.attempt
            self._small_result = result.result.inline if result.result is not None else b""
            self._leave_remote(result, self._core.download, original=False)
        else:
            self.settle(self._job, result, self._core.with_data, original=False)

    def _as_argument(self) -> Nested:
        return self._task_as_argument(self.index)


class LoneFuture(TaskFuture[R]):
    """The future of `Client.submit`: it has a job of its own, which `cancel` cancels."""

    def __init__(self, core: ResultFetcher, cancel_remotely: Callable[[int], None]) -> None:
        super().__init__(lambda job, _: cancel_remotely(job))
        self._core = core
        self._answered: threading.Event | None = None  #: of a call that is sent in the background

    def _await_job(self) -> None:
        """Waits until the cluster has answered the batch that carries this call, so that `job_id` is known."""
        if not self._job and self._answered is not None and not self._is_parents():
            self._answered.wait()

    # ------------------------------------------------------------ sink

    def deliver(self, results: Sequence[TaskResult]) -> None:
        """Completes the future with the result of its job's only task."""
        for result in results:
            self.settle(self._job, result, self._core.with_data, original=False, download=self._core.download)

    def ended(self, state: str) -> None:
        """Fails the future if the cluster has forgotten its job before the result arrived."""
        # Not `done()`: a large result may still be downloaded.
        if state == "unknown":
            self.fail(DepalmaError(f"there is no job {self._job} (any more)"))

    def broken(self, error: Exception) -> None:
        """Fails the future, because the result stream has ended for good."""
        self.fail(error)
