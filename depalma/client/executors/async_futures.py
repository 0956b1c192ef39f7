"""The future that `AsyncClient.submit` returns."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from depalma.client.executors.futures import TaskFuture
from depalma.shipping.pickling import FutureArgument, Nested


class AsyncTaskFuture(asyncio.Future[Any], FutureArgument):
    """Follows a task's future on the running loop, as `asyncio.wrap_future` would, and can be an argument too."""

    def __init__(self, future: TaskFuture) -> None:
        super().__init__(loop=asyncio.get_running_loop())
        self._future = future
        self.add_done_callback(self._pass_on_cancellation)
        future.add_done_callback(self._follow_soon)

    async def run_here(self) -> Any:
        """Runs the call again in this thread, while its event loop waits. See `TaskFuture.run_here`."""
        return self._future.run_here()

    def _as_argument(self) -> Nested:
        """Returns the reference that stands for this future in the pickle of another call.

        That call reports this future's exception, so asyncio must not log it as never retrieved.
        """
        self.add_done_callback(_retrieve_exception)
        # The result is downloaded all the same: `result()` on an event loop must not wait for that.
        return self._future._reference()

    def _pass_on_cancellation(self, _: object) -> None:
        if self.cancelled():
            self._future.cancel()

    def _follow_soon(self, _: object) -> None:
        """Schedules `_follow` on the event loop. The task's future calls this from a thread of the client."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self.get_loop().call_soon_threadsafe(self._follow)

    def _follow(self) -> None:
        """Copies the outcome of the task's future to this asyncio future."""
        if self.done():
            return
        if self._future.cancelled():
            self.cancel()
            return
        error = self._future.exception()
        if error is None:
            self.set_result(self._future.result())
        else:
            self.set_exception(error)


def _retrieve_exception(future: asyncio.Future[Any]) -> None:
    """Keeps asyncio from logging "exception was never retrieved" for a future that is an argument of another call.

    That call's future raises the exception instead.
    """
    if not future.cancelled():
        future.exception()
