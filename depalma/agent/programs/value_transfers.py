"""Moves large values over HTTPS: to whoever has their secret, and from a program or another host to this one."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING

import aiohttp

from depalma.agent.programs.values import HostValues, Value
from depalma.common.security.pinned import context_trusting
from depalma.model.protocols import direct_calls as wire

if TYPE_CHECKING:
    from aiohttp import web

#: Hears of a value that is still empty.
Began = Callable[[Value], None]
_PIECE_BYTES = 256 * 1024
_STANDSTILL_S = 20.0
_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=3.0, sock_read=_STANDSTILL_S)


class Interrupted(Exception):
    """The other side has not sent a whole value."""


async def send(request: web.BaseRequest, value: Value) -> web.StreamResponse:
    """Returns the response once a value has been written, or its reader is gone. Errors: OSError.

    A value that is still arriving is passed on as it comes, so that a chain of hosts takes little longer than one.
    """
    from aiohttp import web

    response = web.StreamResponse()
    response.content_length = value.size_bytes
    with os.fdopen(value.open(), "rb", buffering=0) as file, contextlib.suppress(ConnectionError):
        await response.prepare(request)
        offset = 0
        while offset < value.size_bytes:
            if piece := os.pread(file.fileno(), _PIECE_BYTES, offset):
                offset += len(piece)
                await response.write(piece)
                await asyncio.sleep(0)  # A fast reader would otherwise have the event loop to itself.
            elif value.arrival is not None:
                value.arrival.clear()
                await value.arrival.wait()
            else:  # It has not arrived here whole.
                response.force_close()
                break
    return response


async def receive(body: aiohttp.StreamReader, size_bytes: int, values: HostValues, began: Began) -> Value:
    """Returns the value that a body brings. Errors: Interrupted; OSError if it cannot be stored here."""
    value, descriptor = values.new(size_bytes)
    arrival = value.arrival = asyncio.Event()
    try:
        began(value)
        with os.fdopen(descriptor, "wb") as file:
            while file.tell() < size_bytes:
                piece = await _next_piece(body)
                if isinstance(value.place, int):
                    file.write(piece)
                else:  # A disk may keep a writer waiting.
                    await asyncio.to_thread(file.write, piece)
                arrival.set()
    except BaseException:
        values.free(value)
        raise
    finally:
        value.arrival = None
        arrival.set()
    return value


async def _next_piece(body: aiohttp.StreamReader) -> bytes:
    with contextlib.suppress(aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError):
        async with asyncio.timeout(_STANDSTILL_S):
            if piece := await body.readany():
                return piece
    raise Interrupted


async def fetch(http: aiohttp.ClientSession, order: wire.Fetch, values: HostValues, began: Began) -> Value:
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
        return await receive(response.content, response.content_length, values, began)
