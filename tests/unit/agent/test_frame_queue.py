"""What may wait gives way: to the heartbeats and reports of an agent."""

from __future__ import annotations

import asyncio
from typing import Any

from depalma.agent.session import FrameQueue


class Wire:
    """A connection that takes a frame each time it is let."""

    closed = False

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.lets = asyncio.Semaphore(0)
        self._taken: asyncio.Queue[bytes] = asyncio.Queue()

    async def send_bytes(self, data: bytes) -> None:
        await self.lets.acquire()
        self._taken.put_nowait(data)

    async def take(self, count: int) -> list[bytes]:
        """Takes so many frames more; returns all."""
        for _ in range(count):
            self.lets.release()
            async with asyncio.timeout(30):
                self.sent.append(await self._taken.get())
        return self.sent


async def test_an_agent_sends_other_frames_between_two_that_may_wait() -> None:
    wire: Any = Wire()
    outbox = FrameQueue()
    pump = asyncio.create_task(outbox.pump(wire, list))
    for number in range(5):
        outbox.put_bulk(b"bulk%d" % number)
    assert await wire.take(1) == [b"bulk0"]
    outbox.put(b"beat")
    assert (await wire.take(2))[1:] == [b"bulk1", b"beat"], "at most the one that is on its way comes before"
    outbox.clear()
    outbox.put(b"last")
    assert (await wire.take(2))[3:] == [b"bulk2", b"last"], "what was meant for another connection is gone"
    pump.cancel()
