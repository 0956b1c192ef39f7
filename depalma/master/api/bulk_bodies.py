"""Reads the bodies of uploads, which may be larger and take longer than those of other requests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from aiohttp import web

from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BODY_TIMEOUT_S, check_encoding, too_large
from depalma.model.data.manifests import Bytes


async def whole_body(request: web.Request, limit_bytes: int) -> Bytes:
    """Returns the whole body of an upload, in memory. Errors: as `body_pieces`."""
    pieces = [piece async for piece in body_pieces(request, limit_bytes)]
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)


def body_pieces(request: web.Request, limit_bytes: int) -> AsyncIterator[Bytes]:
    """Yields the pieces of an upload's body. The timeout applies to each piece, so a slow upload may take any time.

    Errors: Problem too_large, body_timeout; ConnectionError.
    """
    check_encoding(request)
    if (request.content_length or 0) > limit_bytes:
        raise too_large(limit_bytes, f"{request.content_length} bytes")
    return _pieces(request, limit_bytes)


async def _pieces(request: web.Request, limit_bytes: int) -> AsyncIterator[Bytes]:
    """Yields a body as it arrives. The bytes are counted, because a body need not declare its length."""
    arrived_bytes = 0
    try:
        while True:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                piece = await request.content.readany()
            if not piece:
                return
            arrived_bytes += len(piece)
            if arrived_bytes > limit_bytes:
                raise too_large(limit_bytes, "more")
            yield piece
    except TimeoutError:
        raise Problem("body_timeout", f"no data of the body arrived for {BODY_TIMEOUT_S:g} s") from None
