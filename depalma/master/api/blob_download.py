"""Sends a plain or chunked blob, or a byte range of it, as the response to a GET."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Mapping
from email.utils import formatdate
from functools import partial
from operator import methodcaller
from typing import IO

from aiohttp import web

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.blob_files.pulling import Pieces
from depalma.common.http_server import abort
from depalma.master.api.caller import SERVED
from depalma.master.api.context import Api
from depalma.model.data.digests import is_chunked
from depalma.model.data.manifests import BATCH_BYTES, Bytes

#: Yields the bytes from one offset up to another.
_Range = Callable[[int, int], AsyncIterator[Bytes]]


async def send_file(api: Api, digest: str, headers: Mapping[str, str]) -> web.StreamResponse:
    """Streams a blob to the client, and returns the finished response. Chunks are verified before they are sent.

    Errors: UnknownBlob.
    """
    blobs = api.services.blobs
    if is_chunked(digest):
        manifest = await blobs.read_chunked(digest, methodcaller("manifest", digest))
        return await _send(digest, headers, manifest.size_bytes, partial(blobs.stream, manifest))
    with (await blobs.fetch(digest)).open("rb", buffering=0) as file:
        status = os.fstat(file.fileno())
        headers = {"Last-Modified": formatdate(status.st_mtime, usegmt=True), **headers}
        return await _send(digest, headers, status.st_size, partial(_range_of, file))


async def _range_of(file: IO[bytes], begin: int, end: int) -> AsyncIterator[bytes]:
    """Yields the bytes of a file from offset `begin` up to `end`, reading in a thread."""
    file.seek(begin)
    while begin < end:
        data = await asyncio.to_thread(file.read, min(BATCH_BYTES, end - begin))
        if not data:
            raise BadBlob(f"{file.name} has become shorter")
        begin += len(data)
        yield data


async def _send(digest: str, headers: Mapping[str, str], size_bytes: int, read: _Range) -> web.StreamResponse:
    """Streams what `read` yields, and honours the headers If-None-Match, Range and If-Range. The digest is the ETag."""
    request, etag = SERVED.get().request, f'"{digest}"'
    if any(known.value in (digest, "*") for known in request.if_none_match or ()):
        return web.Response(status=304, headers={"ETag": etag, **headers})
    response = web.StreamResponse(
        headers={"Content-Type": "application/octet-stream", "Accept-Ranges": "bytes", "ETag": etag, **headers}
    )
    begin, end = 0, size_bytes
    if "Range" in request.headers and request.headers.get("If-Range", etag) == etag:
        end = 0
        # A malformed range leaves `end` at 0, and so gets the status 416.
        with contextlib.suppress(ValueError):
            begin, end, _ = request.http_range.indices(size_bytes)
        if begin >= end:
            return web.Response(status=416, headers={"Content-Range": f"bytes */{size_bytes}"})
        response.set_status(206)
        response.headers["Content-Range"] = f"bytes {begin}-{end - 1}/{size_bytes}"
    response.content_length = end - begin
    try:
        await response.prepare(request)
        if request.method != "HEAD":
            async for data in read(begin, end):
                await Pieces(data).write(response)
    except UnknownBlob, BadBlob, OSError:
        abort(request.transport)  # it is too late for an error response
    return response
