"""Whether a request of aiohttp may have reached the server.

aiohttp repeats some requests (PUT, DELETE) by itself when a kept connection ends without a response: a refused
connection on the second try says nothing about the first.
"""

from __future__ import annotations

from types import SimpleNamespace

import aiohttp


class RequestTrace:
    """Given as `trace_request_ctx` to a request of a session that has `noting()` among its trace configs."""

    def __init__(self) -> None:
        self.begun = False  #: the request, or its beginning, was sent at least once


def noting() -> aiohttp.TraceConfig:
    """Returns a trace config that notes in each request's RequestTrace that it was sent."""
    config = aiohttp.TraceConfig()
    config.on_request_headers_sent.append(_note)
    return config


async def _note(_: aiohttp.ClientSession, context: SimpleNamespace, __: aiohttp.TraceRequestHeadersSentParams) -> None:
    """Marks a request's RequestTrace as begun. aiohttp calls this when it has sent the headers."""
    if isinstance(context.trace_request_ctx, RequestTrace):
        context.trace_request_ctx.begun = True
