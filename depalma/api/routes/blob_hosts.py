"""/v1/agent/blobs: agents tell the leader which blobs they have, and ask where they may fetch others."""

from __future__ import annotations

import contextlib

import msgspec
from aiohttp import WSMsgType, web

from depalma.api.bulk_websockets import accepted, handed_over, upgraded
from depalma.api.connection import transport_of
from depalma.api.context import Api
from depalma.api.problems import Problem, shown
from depalma.api.request_parsing import BodyDecoder
from depalma.api.route import Mode, Permission, Route
from depalma.api.routes.blobs import ticket_for
from depalma.api.routes.chunks import chunked_digest_in
from depalma.blobs.host_links import HostLink
from depalma.model.blob_protocol import MAX_MESSAGE_BYTES, Call, Holdings, Reply, Sources, SourcesWanted
from depalma.model.protocol import HOST_HEADER
from depalma.state.hosts import Host

_WANTED = BodyDecoder(SourcesWanted)
_from_agent: msgspec.msgpack.Decoder[Holdings | Reply] = msgspec.msgpack.Decoder(Holdings | Reply)


def _host_of(api: Api, request: web.Request) -> Host:
    name = request.headers.get(HOST_HEADER, "")
    api.authentication.check_host(request, name)
    if name not in api.state.hosts:
        raise Problem("unknown_host", f"there is no host {shown(name)}")
    return api.state.hosts[name]


async def connect(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves an agent's connection for blobs until it ends. It has its own, so that no chunk delays a heartbeat."""
    host, links = _host_of(api, request), api.services.blobs.hosts
    incarnation = request.query.get("incarnation")

    def counts() -> bool:
        is_heard = host.state in ("up", "suspect") and not host.is_silent
        return is_heard and host.incarnation == incarnation and links is api.services.blobs.hosts

    if not counts():
        raise Problem("rejected", f"this agent of host {host.name} has to connect to /v1/agent first")
    bulk, opened = api.services.blobs.bulk, contextlib.AsyncExitStack()
    with contextlib.suppress(ConnectionError, msgspec.DecodeError, UnicodeDecodeError):
        async with handed_over(request) as upgrade:
            try:
                websocket = await bulk.run(opened.enter_async_context(accepted(upgrade, MAX_MESSAGE_BYTES)))
                link = HostLink(host.name, lambda call: bulk.run(_send(websocket, call)), transport_of(request).abort)
                with contextlib.closing(link):
                    while (message := await bulk.run(_receive(websocket))) is not None and counts():
                        links.receive(link, message)
            finally:
                await bulk.run(opened.aclose())
    return upgraded()


async def _send(websocket: web.WebSocketResponse, call: Call) -> None:
    await websocket.send_bytes(msgspec.msgpack.encode(call))


async def _receive(websocket: web.WebSocketResponse) -> Holdings | Reply | None:
    message = await websocket.receive()
    return _from_agent.decode(message.data) if message.type is WSMsgType.BINARY else None


async def sources(api: Api, request: web.Request) -> web.StreamResponse:
    """Allows a host to fetch a blob that it needs, and tells it where."""
    digest, blobs = chunked_digest_in(request), api.services.blobs
    wanted: SourcesWanted = await api.parsed(request, _WANTED)
    host = _host_of(api, request)
    if not await blobs.readers.is_needed_by(host.name, digest):
        raise Problem("not_authorised", f"no task of host {host.name} needs blob {digest}")
    if not blobs.has(digest):
        await blobs.sources(digest)  # raises if it is lost
    peers = await blobs.hosts.introduce(host.name, digest, wanted.avoid)
    follower = "" if peers else await blobs.follower_with(digest)
    return api.reply(request, Sources(peers, ticket_for(api, host.name, digest), follower))


ROUTES = (
    Route("GET", "/v1/agent/blobs", Permission.AGENT, connect, Mode.LEADER,
          "Connect an agent's blobs (WebSocket)", query=frozenset({"incarnation"}), other_statuses=(101,)),
    Route("POST", "/v1/agent/blobs/{digest}/sources", Permission.AGENT, sources, Mode.WRITE,
          "Ask where a host may fetch a blob", body=_WANTED, returns=Sources),
)  # fmt: skip
