"""Starts coroutines without a turn of the event loop, like the eager tasks of Python 3.12."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from typing import Any

Work = Coroutine[Any, Any, object]


def start_eagerly(work: Work) -> asyncio.Future[Any] | None:
    """Runs a coroutine until it has to wait. Returns what to await for the rest or for its error; None if it is done.

    Until then it runs in the caller's task, so it must not begin with `asyncio.timeout` or the like.
    """
    try:
        awaited = work.send(None)
    except StopIteration:
        return None
    except Exception as error:
        failed = asyncio.get_running_loop().create_future()
        failed.set_exception(error)
        return failed
    return asyncio.get_running_loop().create_task(_Begun(work, awaited))


class EagerWriter:
    """Calls a function that writes what is queued, one call at a time: in the task that serves, or at once."""

    def __init__(self) -> None:
        self._woken = asyncio.Event()
        self._idle_write: Callable[[], Work] | None = None  #: set while `serve` waits
        self._begun: asyncio.Future[Any] | None = None  #: a call of `write_now` that has to wait, or has failed

    def wake(self) -> None:
        """Has the function called in the next turn of the event loop, once for all that is queued until then."""
        self._woken.set()

    def write_now(self) -> None:
        """Calls the function before it returns, unless a call is under way or due. Its errors go to `serve`."""
        write = self._idle_write
        if write is not None and not self._woken.is_set():
            self._idle_write = None
            self._begun = start_eagerly(write())
            if self._begun is None:
                self._idle_write = write
                return
        self._woken.set()

    async def serve(self, write: Callable[[], Work], until: Callable[[], object] = bool) -> None:
        """Runs until `until` holds after a call. Errors: those of `write`."""
        try:
            while not until():
                self._idle_write = write
                await self._woken.wait()
                self._idle_write = None
                self._woken.clear()
                if self._begun is not None:
                    await self._begun
                    self._begun = None
                await write()
        finally:
            begun, self._begun, self._idle_write = self._begun, None, None
            if begun is not None:
                _abandon(begun)


def _abandon(future: asyncio.Future[Any]) -> None:
    future.cancel()
    future.add_done_callback(lambda done: done.cancelled() or done.exception())  # or asyncio reports it as unseen


class _Begun(Coroutine[Any, Any, object]):
    """A coroutine that waits already, for the task that takes it over."""

    def __init__(self, work: Work, awaited: asyncio.Future[Any] | None) -> None:
        self._work = work
        self._awaited = awaited  #: until the task knows of it
        if awaited is not None:
            awaited._asyncio_future_blocking = False  # others may await it meanwhile

    def send(self, value: Any) -> Any:
        awaited, self._awaited = self._awaited, None
        if awaited is None or awaited.done():
            return self._work.send(value)
        awaited._asyncio_future_blocking = True
        return awaited

    def throw(self, *error: Any) -> Any:
        awaited, self._awaited = self._awaited, None
        if awaited is not None:
            _abandon(awaited)
        return self._work.throw(*error)

    def close(self) -> None:
        self._work.close()

    def __await__(self) -> Generator[Any, None, object]:
        raise TypeError("only its task may run it")
