"""Passes an upload on while it arrives, so that all masters write it at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection

from depalma.model.data.manifests import Bytes

#: How far a receiver may fall behind. The upload waits for no receiver, so this much can be in memory.
BEHIND_BYTES = 32 * 1024 * 1024


class Relay:
    """One copy of a stream. `send` takes its chunks and returns whether they are stored."""

    def __init__(self, send: Callable[[AsyncIterator[Bytes]], Awaitable[bool]]) -> None:
        self._queue: asyncio.Queue[Bytes | None] = asyncio.Queue()
        self._behind_bytes = 0
        self._sending = asyncio.ensure_future(send(self._chunks()))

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
        """Returns whether the receiver has stored the whole stream."""
        try:
            await asyncio.wait([self._sending])
        finally:
            self.cancel()
        return not self._sending.cancelled() and self._sending.result()

    async def _chunks(self) -> AsyncIterator[Bytes]:
        """Yields the queued chunks to the sender until the end mark, and counts each as no longer waiting."""
        while (chunk := await self._queue.get()) is not None:
            self._behind_bytes -= len(chunk)
            yield chunk


async def relayed(stream: AsyncIterable[Bytes], relays: Collection[Relay]) -> AsyncIterator[Bytes]:
    """Yields the chunks of a stream, after giving each to the relays."""
    async for chunk in stream:
        for relay in relays:
            relay.add(chunk)
        yield chunk
    for relay in relays:
        relay.add(None)
