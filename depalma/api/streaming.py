"""Responses whose parts must reach the client as they are written."""

from __future__ import annotations

from aiohttp import web


def live_response(content_type: str) -> web.StreamResponse:
    """Returns a response without a length, which nginx does not buffer.

    aiohttp sends it in chunks, or until the connection closes if a proxy asks by HTTP/1.0.
    """
    return web.StreamResponse(headers={"Content-Type": content_type, "X-Accel-Buffering": "no"})
