"""The user's end of a tunnel: one resumable stream into a running task, with a channel for each TCP connection."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

from depalma.client.http.connections import ConnectionPool
from depalma.client.resuming import TRIES, ExecNotStarted, connected
from depalma.model.stream_protocol import INTERACTIVE_PATIENCE_S
from depalma.model.views import ExecGranted
from depalma.streams.channels import Channel, Channels
from depalma.streams.stream import Stream


class Tunnel:
    """Leads to the ports of one attempt, and survives disconnections and changes of the leader."""

    def __init__(self, granted: ExecGranted, stream: Stream) -> None:
        self.granted = granted
        self._stream = stream
        self._channels = Channels(stream)
        self._channels.offer_winding_down()

    @property
    def is_retired(self) -> bool:
        """Whether the tunnel takes no new connections. Those that are open may still deliver their remaining data."""
        return self.is_over or self._channels.retired.is_set()

    async def wait_retired(self) -> None:
        """Returns once the tunnel takes no new connections."""
        await self._channels.retired.wait()

    @property
    def is_over(self) -> bool:
        """Whether the tunnel has ended for good, as it does when the attempt ends or the token is revoked."""
        return self._stream.over.is_set()

    async def wait_over(self) -> str:
        """Waits until the tunnel has ended, breaks its channels, and returns the reason."""
        await self._stream.over.wait()
        self._channels.ended()
        return self._stream.reason

    async def open(self, port: str) -> Channel:
        """Returns a connection to the port of this name. Errors: ChannelError."""
        return await self._channels.open(port)

    async def check(self, port: str) -> None:
        """Checks that a server listens on a port of the task, by opening and closing a channel.

        Errors: ChannelError.
        """
        (await self._channels.open(port, only_asks=True)).close()


@contextlib.asynccontextmanager
async def open_tunnel(
    connections: ConnectionPool, grant: Callable[[], Awaitable[ExecGranted]]
) -> AsyncIterator[Tunnel]:
    """Yields a connected tunnel.

    If it fails before the agent was heard, a new grant is requested, up to TRIES times. Errors: those of `grant`;
    ExecNotStarted.
    """
    for left in reversed(range(TRIES)):
        stream = Stream()
        tunnel = Tunnel(await grant(), stream)
        ending = asyncio.create_task(tunnel.wait_over())
        try:
            async with connected(connections, tunnel.granted, stream, INTERACTIVE_PATIENCE_S):
                yield tunnel
            return
        except ExecNotStarted:
            if stream.has_begun or not left:
                raise
        finally:
            stream.abandon("")
            await ending
