"""Computes a graph of Dask through an executor, whose hosts keep the intermediate results.

Dask's own local scheduler decides the order, bounds the tasks under way, and calls the callbacks. It is given each
task's future in place of the value. So it passes futures to the next tasks, and drops each when no task needs it.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from dask import config, local
from dask.callbacks import Callback, normalize_callback, unpack_callbacks
from dask.core import flatten
from dask.task_spec import Alias

from depalma.client.executors.futures import MapFuture
from depalma.shipping.shared_arrays import SHUFFLE_LOSES_ROWS

if TYPE_CHECKING:
    from depalma.client.executors.executor import Executor

_DOWNLOADS_AT_ONCE = 4
#: How the keys begin of the tasks that make the directory of a shuffle on disk: for bags, and for data frames.
_SHUFFLE_DIRECTORIES = ("partd-", "zpartd-")


class _KeyFuture(MapFuture):
    """The future of one key of a graph. Its value is downloaded and unpickled only if that key is asked for."""

    _is_argument = True

    def __init__(self, executor: Executor, note_end: Callable[[_KeyFuture], None]) -> None:
        super().__init__(executor._job.cancel_task)
        self._note_end = [note_end]  #: It never blocks. A callback would cost a change of threads for each task.

    def set_running_or_notify_cancel(self) -> bool:
        self._tell_of_end()
        return super().set_running_or_notify_cancel()

    def _complete(self, set_outcome: Callable[[Any], None], outcome: object) -> None:
        super()._complete(set_outcome, outcome)
        self._tell_of_end()

    def _tell_of_end(self) -> None:
        with suppress(IndexError):  # Only once, and no cycle is left that would keep the value on its host.
            self._note_end.pop()(self)


def compute(executor: Executor, graph: Any, keys: Any, **options: Any) -> Any:
    """Returns the values of the keys, nested as these are. Errors: that of the first task that fails."""
    if _looks_at_values(options):
        return local.get_async(executor.submit, executor._max_workers, graph, keys, **options)
    unfinished: set[_KeyFuture] = set()
    wanted = list(dict.fromkeys(flatten(keys))) if isinstance(keys, list) else [keys]
    options |= {"chunksize": 1, "loads": _checked, "cache": {}}
    try:
        held = local.get_async(partial(_submit, executor, unfinished), executor._max_workers, graph, wanted, **options)
    finally:
        options["cache"].clear()  # A callback or a traceback may keep Dask's state, and would keep the values so.
        for future in unfinished.copy():
            future.cancel()
    if len(held) == 1:
        return local.nested_get(keys, {wanted[0]: _value(held[0])})
    with ThreadPoolExecutor(_DOWNLOADS_AT_ONCE) as downloads:
        return local.nested_get(keys, dict(zip(wanted, downloads.map(_value, held), strict=True)))


def _looks_at_values(options: dict[str, Any]) -> bool:
    """Returns whether the program has asked Dask for something that needs each task's value here."""
    callbacks = options.get("callbacks")
    posttasks = unpack_callbacks([*map(normalize_callback, Callback.active if callbacks is None else callbacks)])[3]
    cache, reruns = (options.get(name, config.get(name, None)) for name in ("cache", "rerun_exceptions_locally"))
    return bool(posttasks or reruns) or cache is not None


def _submit(executor: Executor, unfinished: set[_KeyFuture], _: object, batch: list[Any]) -> Future[Any]:
    """Submits the one task of a batch. Returns a future of what Dask's function for batches would return."""
    [(key, (task, sources), *_)] = batch
    if isinstance(key, tuple) and len(key) == 1 and str(key[0]).startswith(_SHUFFLE_DIRECTORIES):
        raise TypeError(SHUFFLE_LOSES_ROWS)
    answer: Future[Any] = Future()

    def note_end(future: _KeyFuture) -> None:
        unfinished.discard(future)
        answer.set_result([(key, future, False)])

    if isinstance(task, Alias):
        answer.set_result([(key, task(sources), False)])
    else:
        unfinished.add(future := _KeyFuture(executor, note_end))
        executor._add(future, executor._callee(task), (sources,), {})
        executor._finish_if_late()
    return answer


def _checked(held: Any) -> tuple[Any, None]:
    """Raises the error of a task that has ended. Otherwise returns what Dask is to keep of it, and no worker's id."""
    if isinstance(held, _KeyFuture) and held.result()[0].state != "succeeded":
        held.take(None)
    return held, None


def _value(held: Any) -> Any:
    return held.take(None) if isinstance(held, _KeyFuture) else held
