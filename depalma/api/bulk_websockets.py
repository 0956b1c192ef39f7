"""WebSockets that the main loop admits and the bulk loop serves (docs/adr/0051)."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from typing import NamedTuple

from aiohttp import web

from depalma.api.connection import transport_of
from depalma.api.problems import Problem
from depalma.api.socket_transport import SocketTransport, broken

_UPGRADE = (
    "GET / HTTP/1.1\r\nHost: master\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\r\n"
)


class Upgrade(NamedTuple):
    """A request for a WebSocket that has been admitted, and not yet answered."""

    sock: socket.socket
    key: str


@contextlib.asynccontextmanager
async def handed_over(request: web.Request) -> AsyncIterator[Upgrade]:
    """On the main loop: gives up a request's connection, and ends it afterwards.

    Errors: Problem bad_field, ConnectionError.
    """
    if not web.WebSocketResponse().can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")
    transport = transport_of(request)
    try:
        async with transport.lent() as sock:
            yield Upgrade(sock, request.headers["Sec-WebSocket-Key"])
    finally:
        transport.abort()


def upgraded() -> web.Response:
    """Returns what a handler returns after `handed_over`. It is counted, but not sent."""
    return web.Response(status=101)


@contextlib.asynccontextmanager
async def accepted(upgrade: Upgrade, max_message_bytes: int) -> AsyncIterator[web.WebSocketResponse]:
    """On the bulk loop: answers the request. Errors: ConnectionError."""
    websocket = web.WebSocketResponse(max_msg_size=max_message_bytes + 1, compress=False)
    requests: asyncio.Queue[web.BaseRequest] = asyncio.Queue()
    is_over = asyncio.Event()

    async def hold(request: web.BaseRequest) -> web.StreamResponse:
        requests.put_nowait(request)
        await is_over.wait()
        return upgraded()

    # aiohttp's objects belong to one loop, so a server on this one is shown the request again.
    protocol = web.Server(hold, access_log=None)()
    try:
        transport = SocketTransport(upgrade.sock, lambda: protocol, borrowed=True)
    except OSError as error:
        raise broken(error) from None
    try:
        transport.pause_reading()
        protocol.data_received(_UPGRADE.format(key=upgrade.key).encode())
        await websocket.prepare(await requests.get())
        transport.resume_reading()
        yield websocket
    finally:
        transport.abort()
        is_over.set()
