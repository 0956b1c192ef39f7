"""Long work that several callers wait for, and that goes on when they stop waiting."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any

from depalma.common.blob_files.errors import BadBlob, NoMajority, UnknownBlob
from depalma.errors import DepalmaError

log = logging.getLogger(__name__)


class SharedTasks:
    """Runs at most one task for each key."""

    def __init__(self) -> None:
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}

    def __contains__(self, key: Hashable) -> bool:
        return key in self._tasks

    def __len__(self) -> int:
        return len(self._tasks)

    def start[T](self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Returns the running task of a key, after starting one if there is none."""
        if key not in self._tasks:
            self._tasks[key] = asyncio.create_task(work())
            self._tasks[key].add_done_callback(partial(self._ended, key))
        return self._tasks[key]

    async def run[T](self, key: Hashable, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Returns the result of the key's task, which is started if none runs.

        Cancelling the caller does not cancel the task.
        """
        task = self.start(key, work)
        await asyncio.wait([task])
        return task.result()

    async def close(self) -> None:
        """Cancels all tasks and waits for their end."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _ended(self, key: Hashable, task: asyncio.Task[Any]) -> None:
        """Forgets a finished task and logs its exception, since no caller may be waiting for it any more."""
        del self._tasks[key]
        error = None if task.cancelled() else task.exception()
        if isinstance(error, BadBlob | UnknownBlob | NoMajority | DepalmaError | OSError):
            log.debug("%s: %s", key, error)
        elif error is not None:
            log.error("%s failed", key, exc_info=error)
