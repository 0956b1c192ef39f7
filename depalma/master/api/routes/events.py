"""/v1/events: the numbered events of the cluster, in pages or as a stream of lines."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec
from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.long_responses import live_response
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import query_flag, query_integer, query_wait_s
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.leader.change_notifier import ANY
from depalma.master.leader.task_failures import with_failures
from depalma.master.state.queries.events import events_after, newest, oldest_kept
from depalma.model.api.views import EventPage

MAX_PAGE = 10_000
#: A stream without events sends an empty line this often, to notice a reader that went away.
KEEP_ALIVE_S = 5.0
STUCK_S = 60.0
_encoder = msgspec.json.Encoder()


def wants_stream(request: web.Request) -> bool:
    return request.method == "GET" and query_flag(request, "follow") and "ndjson" in request.headers.get("Accept", "")


async def events(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns events after an index; with `wait`, waits for the first one; with `follow`, streams them."""
    after = query_integer(request, "after", 0)
    limit = query_integer(request, "limit", 1000, least=1, most=MAX_PAGE)
    wait_s = query_wait_s(request)
    _check_kept(api, after)
    if wants_stream(request):
        return await _stream(api, request, after)
    await api.wait_until(lambda: newest(api.state) > after, (ANY,), wait_s)
    _check_kept(api, after)
    state = api.state
    found = await with_failures(state, api.services.blobs, events_after(state, after, limit))
    if "ndjson" in request.headers.get("Accept", ""):
        headers = {"Content-Type": "application/x-ndjson", "Depalma-Index": str(state.version)}
        return web.Response(body=_encoder.encode_lines(api.visible(found)), headers=headers)
    return api.reply(request, EventPage(found, oldest_kept(state), newest(state)))


def _check_kept(api: Api, after: int) -> None:
    """Refuses with `events_gone` if some of the events after this index have already been dropped."""
    oldest = oldest_kept(api.state)
    # after=0 asks for all events, so it fails too once some were dropped.
    if after + 1 < oldest:
        raise Problem("events_gone", f"events up to {oldest - 1} are no longer kept; use after={oldest - 1}",
                      oldest=oldest)  # fmt: skip


async def _stream(api: Api, request: web.Request, after: int) -> web.StreamResponse:
    """Streams the events after an index as lines of JSON.

    The stream ends when the master stops, gains or loses leadership, or has dropped events that the reader still needs.
    """
    response = live_response("application/x-ndjson")
    led = api.leads
    hub = api.services.notifier
    try:
        await response.prepare(request)
        while not api.stopping and api.leads == led and after + 1 >= oldest_kept(api.state):
            found = await with_failures(api.state, api.services.blobs, events_after(api.state, after, 1000))
            if found:
                after = found[-1].index
            async with asyncio.timeout(STUCK_S):
                await response.write(_encoder.encode_lines(api.visible(found)) if found else b"\n")
            await asyncio.sleep(0)
            await hub.wait_until(partial(_moved, api, after, led), (ANY,), KEEP_ALIVE_S)
        await response.write_eof()
    except ConnectionError, TimeoutError:
        pass  # the reader went away or stopped reading; it can resume after the last index that it has
    return response


def _moved(api: Api, after: int, led: bool) -> bool:
    """Returns whether a stream of events must wake up, because there are new events or because it has to end."""
    return api.stopping or api.leads != led or newest(api.state) > after


ROUTES = (
    Route("GET", "/v1/events", Permission.VIEW, events, Mode.READ, "Read events after an index, or stream them",
          query=READ_QUERY | {"after", "limit", "follow"}, returns=EventPage, endless=wants_stream),
)  # fmt: skip
