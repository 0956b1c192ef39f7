"""/v1/streams/{id}/{visit} and /v1/agent/streams/{ticket}: the two connections that carry a resumable stream.

A master knows nothing of a stream between its connections: the path says which host has it, and that host hands it
only to the job and the user that it was opened for. So any leader can resume it, and checks the permission each time.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import NamedTuple

from aiohttp import web

from depalma.master.api.caller import SERVED
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import query_flag, query_integer
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.stream_relay import splice
from depalma.master.leader.agent_session import AgentSession
from depalma.model.protocols.agents import ConnectStream, OpenRelay, StreamClosed
from depalma.model.protocols.streams import COMMAND_PATIENCE_S, MAX_PATIENCE_S

_DIAL_WITHIN_S = 10.0


class Ticket(NamedTuple):
    """A user's connection that waits for that of a host."""

    host: str
    request: asyncio.Future[web.Request | None]  #: the agent's; None if it does not have the stream
    response: asyncio.Future[web.StreamResponse]


TICKETS: web.AppKey[dict[str, Ticket]] = web.AppKey("tickets")


async def connect_user(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves a user's end of a stream: checks the permission, has the agent connect too, and relays between the two.

    After a cut, connect to the same path on the leader: 503 means ask again, and 404 that the stream has ended. The
    host waits for `patience_s` (60, at most 3,600); with `direct=1` only for 8 s after a connection that was closed.

    Each frame begins with its kind (1 byte) and the bytes of messages sent and received so far (8 bytes each,
    big-endian). Kind 0 begins a connection, first from the host; then send again what it has not received. Kind 1
    carries a message, as the route that gave the key describes. Send kind 2, an acknowledgement, every 2 s. Kind 3 ends
    the stream with a reason, and is answered by the same kind.
    """
    patience_s, is_direct = _patience_s(request), query_flag(request, "direct")
    await _confirm_token(api)
    api.access.check_subject(Permission.FORWARD, request)
    job = find_job(api, request.match_info["job"])
    key = request.match_info["visit"]
    if not key.isalnum():
        raise _gone()
    require_upgrade(request)
    agent = _agent(api, request.query.get("host", ""))
    SERVED.get().streamed_job = job.id
    order = ConnectStream(secrets.token_hex(16), job.id, api.caller.stream_key(job, key), patience_s)
    order = api.services.sessions.exec_sessions.with_request(order, agent.host)
    return await _relay(api, request, agent, order, tells_close=is_direct)


async def connect_program(api: Api, request: web.Request) -> web.StreamResponse:
    """Relays a stream between a program and the port of a host, as `GET /v1/streams/{job}/{visit}` does for a task.

    The program chooses `visit` at random. The host answers only while `POST /v1/pilots` keeps the caller's program
    admitted there, and keeps its newest stream with `values=1` and its newest without. After a connection that was
    closed, it waits only for 8 s.
    """
    patience_s, for_values = _patience_s(request), query_flag(request, "values")
    query_flag(request, "direct")  # Clients say it for every stream.
    await _confirm_token(api)
    require_upgrade(request)
    agent = _agent(api, request.query.get("host", ""))
    caller = api.caller
    users = (caller.name, *caller.submits_for) if caller.proven else ("",)
    opens = OpenRelay(users, request.match_info["program"], for_values)
    key = repr((opens, request.match_info["visit"]))
    # Also behind a proxy a closed connection counts as the program's end: one that lives can compute its values again.
    order = ConnectStream(secrets.token_hex(16), 0, key, patience_s, opens)
    return await _relay(api, request, agent, order, tells_close=True)


def _patience_s(request: web.Request) -> int:
    return query_integer(request, "patience_s", COMMAND_PATIENCE_S, least=1, most=MAX_PATIENCE_S)


async def _confirm_token(api: Api) -> None:
    await api.services.barrier()  # a leader that was deposed may not know of a revocation
    await api.state_at_rest()
    api.access.confirm(api.caller, SERVED.get().token)


def require_upgrade(request: web.Request) -> None:
    """Refuses a request that does not ask for a WebSocket. Errors: Problem bad_field."""
    if not web.WebSocketResponse().can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")


def _agent(api: Api, name: str) -> AgentSession:
    """Returns the session of a host's agent. The error tells the client whether to retry or to give the stream up."""
    agent, host = api.services.sessions.by_host.get(name), api.state.hosts.get(name)
    if agent is None and host is not None and host.state in ("up", "suspect"):
        raise _away(name)
    if agent is None:
        raise _gone()
    return agent


def _away(host: str) -> Problem:
    """Returns the problem for a host whose agent is disconnected for now. The client retries."""
    return Problem("host_away", f"host {shown(host)} is not connected to the leader now; ask again", status=503)


def _gone() -> Problem:
    """Returns the problem for a stream that cannot be resumed. The client gives it up."""
    return Problem("unknown_visit", "the host has no stream with this key: it has ended, or the host was lost")


def _is_revoked(api: Api) -> bool:
    """Returns whether the caller has lost access to the stream, and not merely had their rights changed."""
    try:
        api.access.confirm_open(api.caller, SERVED.get())
    except Problem as problem:
        # After a change of rights, the client's next connection is checked anew.
        return problem.code != "rights_changed"
    return False


async def _relay(
    api: Api, request: web.Request, agent: AgentSession, order: ConnectStream, *, tells_close: bool
) -> web.StreamResponse:
    """Orders the agent to connect to this master, waits for that connection, and splices it with the user's.

    The agent's request is matched to the user's by a ticket, a random key in the order. Afterwards the agent is told if
    the token has ended, and with `tells_close` also that the user's connection has.
    """
    loop, tickets = asyncio.get_running_loop(), request.app[TICKETS]
    ticket = tickets[order.ticket] = Ticket(agent.host, loop.create_future(), loop.create_future())
    to_agent: web.StreamResponse = _gone().response("")
    try:
        with api.services.sessions.exec_sessions.relaying(agent):
            agent.send(order)
            await asyncio.wait([ticket.request], timeout=_DIAL_WITHIN_S)
            if not ticket.request.done():
                raise _away(agent.host)
            if (of_agent := ticket.request.result()) is None:
                raise _gone()
            to_user, to_agent = await splice(api, request, of_agent)
            return to_user
    finally:
        del tickets[order.ticket]
        # The agent's handler, `connect_agent`, is waiting for this response.
        if not ticket.response.done():
            ticket.response.set_result(to_agent)
        is_revoked = _is_revoked(api)
        if is_revoked or (tells_close and api.leads and not api.stopping):
            agent.send(StreamClosed(order.ticket, order.job, order.key, is_revoked))


async def connect_agent(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves the agent's end of a stream: hands its request to the waiting handler of the user, which relays."""
    require_upgrade(request)
    ticket = _ticket(api, request)
    ticket.request.set_result(request)
    return await ticket.response


async def decline(api: Api, request: web.Request) -> web.StreamResponse:
    """Tells the user's request that the host does not have the stream."""
    _ticket(api, request).request.set_result(None)
    return web.Response(status=204)


def _ticket(api: Api, request: web.Request) -> Ticket:
    """Returns the user's connection that waits for the agent's, by the random key (ticket) in the agent's path.

    A ticket works once, and only for the host that it was sent to.
    """
    ticket = request.app[TICKETS].get(request.match_info["ticket"])
    if ticket is None or ticket.request.done():
        raise Problem("unknown_visit", "no user waits with this ticket")
    api.authentication.check_host(request, ticket.host)
    return ticket


ROUTES = (
    Route("GET", "/v1/streams/{job}/{visit}", Permission.FORWARD, connect_user, Mode.LEADER,
          "Connect to a stream into a task, or resume it (WebSocket)",
          query=frozenset({"host", "patience_s", "direct"}), other_statuses=(101,)),
    Route("GET", "/v1/pilots/{program}/streams/{visit}", Permission.SUBMIT, connect_program, Mode.LEADER,
          "Connect a program to a host through the leader, or resume that (WebSocket)",
          query=frozenset({"host", "patience_s", "direct", "values"}), other_statuses=(101,)),
    Route("GET", "/v1/agent/streams/{ticket}", Permission.AGENT, connect_agent, Mode.LEADER,
          "Connect the agent's end of a stream (WebSocket)", other_statuses=(101,)),
    Route("DELETE", "/v1/agent/streams/{ticket}", Permission.AGENT, decline, Mode.LEADER,
          "Say that a host does not have a stream", status=204),
)  # fmt: skip
