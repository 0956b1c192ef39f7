"""Responses to requests that take long: `pending` after a while, or a stream whose parts arrive as they are written."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable

from aiohttp import web

from depalma.model.protocols.blobs import POLL_S

_SHORTEST_SHARE = 0.8


async def within_one_poll[T](work: Awaitable[T]) -> T:
    """Returns the result of `work`, or raises TimeoutError after at most POLL_S.

    Nobody hears of a failure between two requests, and the second one starts the work anew. With a fixed wait, work
    that fails by a time limit of the same length would be repeated for ever. So the wait varies.
    """
    return await asyncio.wait_for(work, POLL_S * random.uniform(_SHORTEST_SHARE, 1.0))


def live_response(content_type: str) -> web.StreamResponse:
    """Returns a response without a length, which nginx does not buffer.

    aiohttp sends it in chunks, or until the connection closes if a proxy asks by HTTP/1.0.
    """
    return web.StreamResponse(headers={"Content-Type": content_type, "X-Accel-Buffering": "no"})
