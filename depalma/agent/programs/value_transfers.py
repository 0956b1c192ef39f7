"""Moves large values over HTTPS: to whoever has their secret, and from a program or another host to this one."""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import TYPE_CHECKING

import aiohttp

from depalma.agent.programs.values import HostValues, Value
from depalma.common.security.pinned import context_trusting
from depalma.model.protocols import direct_calls as wire

if TYPE_CHECKING:
    from aiohttp import web

_PIECE_BYTES = 256 * 1024
_STANDSTILL_S = 20.0
_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=3.0, sock_read=_STANDSTILL_S)


class Interrupted(Exception):
    """The other side has not sent a whole value."""


async def send(request: web.BaseRequest, value: Value) -> web.StreamResponse:
    """Returns the response once a value has been written, or its reader is gone. Errors: OSError."""
    from aiohttp import web

    response = web.StreamResponse()
    response.content_length = value.size_bytes
    with os.fdopen(value.open(), "rb", buffering=0) as file, contextlib.suppress(ConnectionError):
        await response.prepare(request)
        for offset in range(0, value.size_bytes, _PIECE_BYTES):
            await response.write(os.pread(file.fileno(), _PIECE_BYTES, offset))
            await asyncio.sleep(0)  # A fast reader would otherwise have the event loop to itself.
    return response


async def receive(body: aiohttp.StreamReader, size_bytes: int, values: HostValues) -> Value:
    """Returns the value that a body brings. Errors: Interrupted; OSError if it cannot be stored here."""
    value, descriptor = values.new(size_bytes)
    try:
        with os.fdopen(descriptor, "wb") as file:
            while file.tell() < size_bytes:
                piece = await _next_piece(body)
                if isinstance(value.place, int):
                    file.write(piece)
                else:  # A disk may keep a writer waiting.
                    await asyncio.to_thread(file.write, piece)
    except BaseException:
        values.free(value)
        raise
    return value


async def _next_piece(body: aiohttp.StreamReader) -> bytes:
    with contextlib.suppress(aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError):
        async with asyncio.timeout(_STANDSTILL_S):
            if piece := await body.readany():
                return piece
    raise Interrupted


async def fetch(http: aiohttp.ClientSession, order: wire.Fetch, values: HostValues) -> Value:
    """Returns a value of another host. Errors: as `receive`."""
    try:
        url = f"https://{order.url.removeprefix('https://')}{wire.VALUES_PATH}{order.secret}"
        tls = context_trusting(order.certificate)
        response = await http.get(url, ssl=tls, timeout=_TIMEOUT, allow_redirects=False, read_bufsize=_PIECE_BYTES)
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise Interrupted from error
    async with response:
        if response.status != 200 or response.content_length is None:
            raise Interrupted
        return await receive(response.content, response.content_length, values)
