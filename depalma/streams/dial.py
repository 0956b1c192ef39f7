"""Opens the connection of a client or an agent to the leader's relay."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import aiohttp

from depalma.model.stream_protocol import MAX_FRAME_BYTES
from depalma.security.trust import Trust, verifying

_CLOSE_CHECKS = 200


@contextlib.asynccontextmanager
async def dial(
    http: aiohttp.ClientSession, url: str, trust: Trust | None, timeout_s: float
) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
    """Yields a WebSocket, and afterwards closes it without a closing handshake.

    Errors: aiohttp.ClientError, OSError.
    """
    async with asyncio.timeout(timeout_s):
        websocket = await http.ws_connect(url, max_msg_size=MAX_FRAME_BYTES + 1, ssl=verifying(trust))
    raw = websocket.get_extra_info("socket")
    try:
        yield websocket
    finally:
        # Over a dead link the closing handshakes of WebSocket and TLS would keep the socket for minutes.
        if raw is not None:
            with contextlib.suppress(OSError):
                raw.shutdown(socket.SHUT_RDWR)
        await websocket.close()
        for _ in range(_CLOSE_CHECKS):  # Wait for the socket to close, since the event loop may end next.
            if raw is None or raw.fileno() < 0:
                break
            await asyncio.sleep(0.005)
