"""A master's second event loop, in a thread of its own. It moves bulk bytes and knows nothing of the state."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


class BulkLoop:
    """Runs coroutines for the main loop. The thread starts with the first of them."""

    def __init__(self) -> None:
        self._running: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Returns what the work returns. Also when cancelled, it waits until the work has let go of its sockets."""
        loop, _ = self._running = self._running or _start()
        started: concurrent.futures.Future[asyncio.Task[T]] = concurrent.futures.Future()
        main, ended = asyncio.get_running_loop(), asyncio.Event()

        def start() -> None:
            started.set_result(loop.create_task(work))
            started.result().add_done_callback(lambda _: main.call_soon_threadsafe(ended.set))

        loop.call_soon_threadsafe(start)
        try:
            await ended.wait()
        except asyncio.CancelledError:
            # One turn later, so that the work has begun: it may be a clean-up.
            loop.call_soon_threadsafe(loop.call_soon, lambda: started.result().cancel())
            while not ended.is_set():
                with contextlib.suppress(asyncio.CancelledError):
                    await ended.wait()
            if not started.result().cancelled():
                started.result().exception()  # or asyncio logs that nobody has looked at it
            raise
        return started.result().result()

    async def close(self) -> None:
        """Cancels all work and ends the thread."""
        if self._running is not None:
            await self.run(_cancel_others())
            (loop, thread), self._running = self._running, None
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()


def _start() -> tuple[asyncio.AbstractEventLoop, threading.Thread]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="bulk", daemon=True)
    thread.start()
    return loop, thread


async def _cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
