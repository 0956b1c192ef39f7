"""Large bodies of requests and responses, which the bulk loop moves for a handler (docs/adr/0051)."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator
from functools import partial

from aiohttp import web

from depalma.api.connection import transport_of
from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.api.request_parsing import BODY_TIMEOUT_S, check_encoding, too_large
from depalma.api.socket_transport import WRITE_BYTES, broken, when_ready
from depalma.event_loop import Slices
from depalma.files.buffers import new_buffer
from depalma.model.manifests import BATCH_BYTES, Bytes

#: Fewer bytes cost the main loop less than handing them over does.
BULK_BYTES = 128 * 1024
_LINGER_S = 1.0


async def write_body(api: Api, request: web.Request, response: web.StreamResponse, data: Bytes) -> None:
    """Sends a part of a prepared response that has a Content-Length. Errors: ConnectionError."""
    if len(data) < BULK_BYTES:
        await response.write(data)
        return
    transport = transport_of(request)
    try:
        async with transport.lent() as sock:
            await api.services.blobs.bulk.run(_send(sock, memoryview(data)))
    except BaseException:
        transport.abort()
        raise


async def respond_with(api: Api, request: web.Request, data: Bytes) -> web.StreamResponse:
    """Returns a response with these bytes once it has been sent, or the reader is gone."""
    response = web.StreamResponse()
    response.content_length = len(data)
    with contextlib.suppress(ConnectionError):
        await response.prepare(request)
        if request.method != "HEAD":
            await write_body(api, request, response, data)
    return response


async def _send(sock: socket.socket, rest: memoryview) -> None:
    try:
        while rest:
            rest = rest[await when_ready(sock, partial(sock.send, rest[:WRITE_BYTES]), writes=True) :]
            await asyncio.sleep(0)  # a keystroke of another connection should not wait for all of it
    except OSError as error:
        raise broken(error) from None


async def whole_body(api: Api, request: web.Request, limit_bytes: int) -> Bytes:
    """Returns the body of a request. Errors: as `body_pieces`."""
    pieces, size_bytes = [], 0
    async for piece in body_pieces(api, request, limit_bytes):
        pieces.append(piece)
        size_bytes += len(piece)
        if size_bytes > limit_bytes:
            raise too_large(limit_bytes, "more")
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)


def body_pieces(api: Api, request: web.Request, limit_bytes: int) -> AsyncIterator[Bytes]:
    """Yields a body to the request's own task. It may take as long as it makes progress.

    Errors: Problem too_large (by Content-Length), body_timeout; ConnectionError.
    """
    check_encoding(request)
    if (request.content_length or 0) > limit_bytes:
        raise too_large(limit_bytes, f"{request.content_length} bytes")
    return _pieces(api, request)


async def _pieces(api: Api, request: web.Request) -> AsyncIterator[Bytes]:
    try:
        start = b"".join(iter(request.content.read_nowait, b""))
        if (request.content_length or 0) - len(start) >= BULK_BYTES:
            async for piece in _past_the_parser(api, request, start):
                yield piece
            return
        if start:
            yield start
        while True:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                piece = await request.content.readany()
            if not piece:
                return
            yield piece
    except TimeoutError:
        raise Problem("body_timeout", f"no data of the body arrived for {BODY_TIMEOUT_S:g} s") from None


async def _past_the_parser(api: Api, request: web.Request, start: bytes) -> AsyncIterator[Bytes]:
    """aiohttp's parser would take the next request for the rest of this body, so it is replaced after the response."""
    transport, task, left_bytes = transport_of(request), asyncio.current_task(), request.content_length or 0
    assert task is not None
    request.content.feed_eof()
    transport.pause_reading()
    # One turn later, when aiohttp has closed a connection that is not to be kept.
    task.add_done_callback(lambda _: task.get_loop().call_soon(transport.restart, _Lingering if left_bytes else None))
    while left_bytes:
        async with transport.lent() as sock:
            piece = await api.services.blobs.bulk.run(_receive(sock, start, min(left_bytes, len(start) + BATCH_BYTES)))
        start, left_bytes = b"", left_bytes - len(piece)
        yield piece


async def _receive(sock: socket.socket, start: bytes, size_bytes: int) -> memoryview:
    data = new_buffer(size_bytes)
    data[: len(start)] = start
    rest, slices = data[len(start) :], Slices()
    try:
        while rest:
            count = await when_ready(sock, partial(sock.recv_into, rest), BODY_TIMEOUT_S)
            if not count:
                raise ConnectionResetError("the connection has ended in the middle of a body")
            rest = rest[count:]
            await slices.pause_if_due()
    except TimeoutError:
        raise
    except OSError as error:
        raise broken(error) from None
    return data


class _Lingering(asyncio.Protocol):
    """Discards the rest of a refused body for a moment: closing at once would take the response from its sender."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        asyncio.get_running_loop().call_later(_LINGER_S, transport.close)
