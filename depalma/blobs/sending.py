"""Sends a batch of chunks as the response to a request, on a master or on a host."""

from __future__ import annotations

import contextlib

from aiohttp import web

#: What a socket takes at once. A larger write is copied into the transport's buffer, and holds up the event loop.
_WRITE_BYTES = 256 * 1024


async def send_bytes(request: web.BaseRequest, data: bytes) -> web.StreamResponse:
    """Returns the response once it has been written, or the reader is gone."""
    response = web.StreamResponse()
    response.content_length = len(data)
    body = memoryview(b"" if request.method == "HEAD" else data)
    with contextlib.suppress(ConnectionError):
        await response.prepare(request)
        for begin in range(0, len(body), _WRITE_BYTES):
            await response.write(body[begin : begin + _WRITE_BYTES])
    return response
