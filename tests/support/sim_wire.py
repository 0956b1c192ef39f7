"""Connections between simulated agents and masters, with the semantics of TCP: data arrives in order or not at all.

Data sent during a cut is retransmitted and arrives after it, however late, unless the receiver has closed the
connection meanwhile. Data sent before the sender closed the connection still arrives.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from aiohttp import WSMsgType

from depalma.testing.clock import Timeline

#: retransmission interval
_AGAIN_S = 0.03


class WireMessage(NamedTuple):
    """A message as aiohttp's WebSocketResponse returns it."""

    type: WSMsgType
    data: bytes


_CLOSED = WireMessage(WSMsgType.CLOSED, b"")


class OneWayLink:
    """One direction of a connection; `None` marks the end of the data."""

    def __init__(
        self, timeline: Timeline, delay_s: Callable[[], float], cut: Callable[[], bool],
        deliver: Callable[[bytes | None], None],
    ) -> None:  # fmt: skip
        self._timeline = timeline
        self._delay_s = delay_s
        self._cut = cut
        self._deliver = deliver
        self._under_way: deque[bytes | None] = deque()
        self._arrives_s = 0.0
        self.closed = False

    def put(self, data: bytes | None) -> None:
        """Sends data, unless the end was sent before."""
        if self.closed:
            return
        self.closed = data is None
        now = self._timeline.clock.monotonic()
        self._arrives_s = max(now + self._delay_s(), self._arrives_s)  # in order
        self._under_way.append(data)
        self._timeline.after(self._arrives_s - now, self._arrive)

    def _arrive(self) -> None:
        if self._cut():
            self._timeline.after(_AGAIN_S, self._arrive)
        elif self._under_way:
            self._deliver(self._under_way.popleft())


class ServerSocket:
    """The master's end of a connection: the methods of aiohttp's WebSocketResponse that agent sessions use."""

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[bytes | None], None]) -> None:
        self._loop = loop
        self._send = send
        self._came: deque[bytes | None] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self.closed = False

    def came(self, data: bytes | None) -> None:
        """Queues arrived data for the process's event loop."""
        self._loop.call_soon(self._take, data)

    def _take(self, data: bytes | None) -> None:
        self._came.append(data)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def receive(self) -> WireMessage:
        """Returns the next message; CLOSED at the end."""
        while not self._came and not self.closed:
            self._waiter = self._loop.create_future()
            await self._waiter
        data = self._came.popleft() if self._came else None
        if data is None:
            self.closed = True
            return _CLOSED
        return WireMessage(WSMsgType.BINARY, data)

    def __aiter__(self) -> ServerSocket:
        return self

    async def __anext__(self) -> WireMessage:
        message = await self.receive()
        if message is _CLOSED:
            raise StopAsyncIteration
        return message

    async def send_bytes(self, data: bytes) -> None:
        """Errors: ConnectionError once it is closed."""
        if self.closed:
            raise ConnectionResetError("closed")
        self._send(data)

    async def close(self, code: int = 1000) -> None:
        """Closes the connection from the master's side."""
        if not self.closed:
            self.closed = True
            self._send(None)
            if self._waiter is not None and not self._waiter.done():
                self._waiter.set_result(None)


class NetworkCuts:
    """The blocked directions between agents and masters, and the latency."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.slowest_s = 0.002
        self.blocked: set[tuple[str, str]] = set()

    def delay_s(self) -> float:
        """Returns a random one-way latency."""
        return self._random.uniform(0.0002, self.slowest_s)

    def cut(self, sender: str, receiver: str) -> bool:
        """Returns whether this direction is blocked."""
        return (sender, receiver) in self.blocked
