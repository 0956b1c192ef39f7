"""`Client.map` with `durable=False`: an executor that behaves as a durable map does."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError, as_completed
from contextlib import suppress
from typing import Any, NoReturn, TypeVar, Unpack

from depalma.client import functions, setup_method
from depalma.client.core import ClientCore, CoreOwner
from depalma.client.executors import dask_shuffles
from depalma.client.executors.executor import Executor
from depalma.client.executors.futures import TaskFuture, WithData, values_of
from depalma.client.functions import Function
from depalma.client.submission import specs
from depalma.client.submission.specs import FunctionOptions, PreparedJob
from depalma.errors import DepalmaError, JobCancelled
from depalma.model.protocols.results import TaskResult
from depalma.model.software.function_names import name_of
from depalma.shipping.pickling import FutureArgument, Nested

F = TypeVar("F")
_LOOK_S = 0.05


class CallFuture(TaskFuture[Any]):
    """The future of such a call. It raises `JobFailed`, and has what `TaskHandle` says of the end of a task."""

    _state_of_task = ""

    def settle(self, job: int, result: TaskResult, with_data: WithData, **how: Any) -> None:
        """Completes the future. Its `index` stays that of its item."""
        self._state_of_task = result.state
        super().settle(job, result, with_data, original=False, download=how.get("download"))

    @property
    def state(self) -> str:
        """`running`, or how the call has ended, in the words of `TaskHandle.state`."""
        if not self.done():
            return "running"
        return "cancelled" if isinstance(self.error, JobCancelled) else self._state_of_task or "failed"

    @property
    def error(self) -> BaseException | None:
        """Why the call has no value. It waits for its end."""
        with suppress(CancelledError):
            return self.exception()
        return JobCancelled(f"call {self.index} was cancelled")


class ClientCalls(Executor):
    """Runs calls in the client's own workers, without the directory, the variables and the streams of a local pool."""

    _has_own_workers = False

    def __init__(self, core: ClientCore, **options: Unpack[FunctionOptions]) -> None:
        options = specs.with_absolute_paths({**options, "durable": True})  # It refuses those of a pool.
        options["durable"] = False
        options["echo"] = core.stream.notices.for_output(options.get("echo"), is_pool=False).is_echoed
        super().__init__(CoreOwner(core), **options)
        dask_shuffles.end(self)

    def _surrounded(self, prepared: PreparedJob) -> PreparedJob:
        return prepared

    def call_each(self, fn: Function, iterables: Sequence[Any], *, strict: bool) -> list[CallFuture]:
        """Submits the calls of a map, and takes no more. After an error, those so far are cancelled."""
        futures: list[CallFuture] = []
        try:
            callee = self._callee(fn, may_change=True)
            for index, (args, kwargs) in enumerate(functions.one_call_each(*map(_items_of, iterables), strict=strict)):
                futures.append(CallFuture())
                futures[-1].index = index
                self._add(futures[-1], callee, args, kwargs)
                if futures[-1]._refusal is not None:  # Only a pool leaves an error of pickling to the future.
                    raise futures[-1]._refusal
        except BaseException:
            self._job.cancel()
            raise
        self._job.close()
        self._finish_if_late()
        return futures


def for_map(core: ClientCore, fn: Function, by_reference: bool, options: FunctionOptions) -> tuple[ClientCalls, Any]:
    """Returns the executor of a map, and what that is to call. Errors: TypeError, ValueError."""
    for name in filter(options.get, ("open", "hosts")):
        raise ValueError(f"{name}: given for a map with durable=False, whose calls are no tasks; leave one out")
    options = {"name": functions.display_name(fn), **options}
    called: Any = name_of(fn) if by_reference or isinstance(fn, str) else fn
    return ClientCalls(core, **options), setup_method.after_setup(called, reuse=False, is_map=True) or called


def _items_of(iterable: Any) -> Any:
    """Gives each task of a durable job a key of its own. As the items of a durable map, they would share one."""
    return (task._as_argument() for task in iterable._as_items()) if hasattr(type(iterable), "_as_items") else iterable


class CallSequence(FutureArgument, Sequence[F]):
    """What the maps of both clients share. In the arguments of a call, it stands for the list of its values."""

    def __init__(self, executor: ClientCalls, calls: list[CallFuture]) -> None:
        self._job = executor._job
        self._calls = calls
        self._modules = executor._code.modules

    def __len__(self) -> int:
        return len(self._calls)

    def __bool__(self) -> bool:
        return True  # as a job is

    @property
    def id(self) -> int:
        """The job that holds the workers, once a call can run. Errors: DepalmaError if none ever could."""
        while self._job.flush() and not self._job.id and not self._job.pending.wait(_LOOK_S):
            pass
        if not self._job.id:
            raise DepalmaError("no call of this map with durable=False has asked for a worker, so it has no job")
        return self._job.id

    @property
    def state(self) -> str:
        """`running` until all calls have ended; then `succeeded`, or else `cancelled` or `failed`."""
        states = {call.state for call in self._calls} - {"succeeded"}
        if not states or "running" in states:
            return "running" if states else "succeeded"
        return "cancelled" if states == {"cancelled"} else "failed"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"a map with durable=False has no {name!r}, since its calls are no tasks: leave the option out, "
            "or use client.job(map.id) for the job that holds its workers"
        )

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self):,} calls, {self.state}>"

    def _as_argument(self) -> Nested:
        return values_of(self._calls, self._modules)

    def _cancel(self) -> bool:
        was_running = bool(len(self._job.pending))
        if was_running:
            self._job.cancel()
        return was_running


class DirectMap(CallSequence[CallFuture]):
    """A map with `durable=False`: a sequence of the futures of its calls, which end with this program."""

    def __getitem__(self, position: Any) -> Any:
        return self._calls[position]

    def results(self, timeout: float | None = None, *, return_errors: bool = False) -> Iterator[Any]:
        """Yields the values in order, as `JobHandle.results` does. It keeps no large one here."""
        deadline = None if timeout is None else time.monotonic() + timeout
        for call in self._calls:
            yield outcome_of(call, None if deadline is None else deadline - time.monotonic(), return_errors)

    def as_completed(self, timeout: float | None = None) -> Iterator[CallFuture]:
        """Yields the futures as they end, failed ones too. Errors: TimeoutError."""
        return as_completed(self._calls, timeout)  # type: ignore[return-value]

    def wait(self, timeout: float | None = None) -> DirectMap:
        """Returns this map when all its calls have ended. Errors: TimeoutError."""
        for _ in self.as_completed(timeout):
            pass
        return self

    def cancel(self) -> bool:
        """Cancels the calls that have not ended, and stops those that run. Returns whether there were any."""
        return self._cancel()


def outcome_of(call: CallFuture, timeout_s: float | None, return_errors: bool) -> Any:
    """Returns the value of a call, or raises or returns its error. A large value is not kept in the future."""
    with suppress(CancelledError):
        if call.exception(timeout_s) is None:
            return call._result_once(timeout_s)
    error = call.error
    if error is None or return_errors:
        return error
    raise error
