"""Sends a batch of chunks as the response to a request."""

from __future__ import annotations

import contextlib

from aiohttp import web

from depalma.common.blob_files.pulling import Pieces
from depalma.model.data.manifests import Bytes


async def send_bytes(request: web.BaseRequest, data: Bytes) -> web.StreamResponse:
    """Returns the response once it has been written, or the reader is gone."""
    response = web.StreamResponse()
    response.content_length = len(data)
    with contextlib.suppress(ConnectionError):
        await response.prepare(request)
        if request.method != "HEAD":
            await Pieces(data).write(response)
    return response
