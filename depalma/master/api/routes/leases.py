"""/v1/agent/lease: renews the lease of an agent whose heartbeats wait behind large frames on a slow link."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.master.api.context import Api
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route


class LeaseToRenew(Struct, frozen=True, forbid_unknown_fields=True):
    """Names the connected agent whose lease is to be renewed."""

    host: str
    incarnation: str


class LeaseRenewed(Struct, frozen=True):
    """The lease runs from when the request was sent."""

    term: int


_BODY = BodyDecoder(LeaseToRenew)


async def renew(api: Api, request: web.Request) -> web.StreamResponse:
    """Renews an agent's lease as a heartbeat on its connection would, and replies with the leader's term."""
    agent: LeaseToRenew = await api.parsed(request, _BODY)
    api.authentication.check_host(request, agent.host)
    term = await api.services.sessions.renew(agent.host, agent.incarnation)
    if term is None:
        raise bad_field("incarnation", agent.incarnation, "that of the host's connected agent")
    return api.reply(request, LeaseRenewed(term))


ROUTES = (
    Route("POST", "/v1/agent/lease", Permission.AGENT, renew, Mode.LEADER, "Renew the lease of a connected agent",
          body=_BODY, returns=LeaseRenewed),
)  # fmt: skip
