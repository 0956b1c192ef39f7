"""Passes an upload on while it arrives, so that all masters write it at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection

from depalma.model.manifests import Bytes

#: What a receiver may fall behind: the upload does not wait for it, so this much is in memory.
BEHIND_BYTES = 32 * 1024 * 1024


class Relay:
    """One copy of a stream. `send` takes its chunks, on any event loop, and returns whether they are stored."""

    def __init__(self, send: Callable[[AsyncIterator[Bytes]], Awaitable[bool]]) -> None:
        self._queue: asyncio.Queue[Bytes | None] = asyncio.Queue()
        self._behind_bytes = 0
        self._sending = asyncio.ensure_future(send(self._chunks(asyncio.get_running_loop())))

    def add(self, chunk: Bytes | None) -> None:
        """Takes the next chunk; None is the end. Gives up a receiver that is too far behind."""
        if self._behind_bytes > BEHIND_BYTES:
            self.cancel()
        elif not self._sending.done():
            self._behind_bytes += len(chunk or b"")
            self._queue.put_nowait(chunk)

    def cancel(self) -> None:
        """Breaks the transfer off."""
        self._sending.cancel()

    async def arrived(self) -> bool:
        """Returns whether the receiver has all of it."""
        try:
            await asyncio.wait([self._sending])
        finally:
            self.cancel()
        return not self._sending.cancelled() and self._sending.result()

    async def _chunks(self, loop: asyncio.AbstractEventLoop) -> AsyncIterator[Bytes]:
        while (chunk := await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._next(), loop))) is not None:
            yield chunk

    async def _next(self) -> Bytes | None:
        chunk = await self._queue.get()
        self._behind_bytes -= len(chunk or b"")
        return chunk


async def relayed(stream: AsyncIterable[Bytes], relays: Collection[Relay]) -> AsyncIterator[Bytes]:
    """Yields the chunks of a stream, after giving each to the relays."""
    async for chunk in stream:
        for relay in relays:
            relay.add(chunk)
        yield chunk
    for relay in relays:
        relay.add(None)
