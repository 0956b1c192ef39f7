"""/v1/agent: agents connect here, and a monitor reports here that its agent died and its tasks were killed."""

from __future__ import annotations

import msgspec
from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import AgentGone, Empty
from depalma.master.state.handlers.validation import name_problem
from depalma.model import Report
from depalma.model.protocols.agents import HOST_HEADER, MAX_FRAME_BYTES, SUBPROTOCOL
from depalma.upgrades.agent_reports import upgraded_report

_GONE = BodyDecoder(AgentGone)
_record = msgspec.msgpack.Decoder(tuple[Report, ...])


async def connect(api: Api, request: web.Request) -> web.StreamResponse:
    """Serves an agent's connection until it ends."""
    host = request.headers.get(HOST_HEADER, "")
    if name_problem(HOST_HEADER, host) is not None:
        raise bad_field(HOST_HEADER, host, "the host's name, as a request header")
    api.authentication.check_host(request, host)
    # Frames are small and many: compressing them would cost the leader more than it saves on a local network.
    websocket = web.WebSocketResponse(
        max_msg_size=MAX_FRAME_BYTES, compress=False, timeout=1.0, protocols=(SUBPROTOCOL,)
    )
    if not websocket.can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")
    joined = api.authentication.has_own_credentials(request)
    await websocket.prepare(request)
    await api.services.sessions.serve(websocket, host, joined=joined)
    return websocket


async def gone(api: Api, request: web.Request) -> web.StreamResponse:
    """Records a monitor's report that its agent has died, so that the killed tasks run elsewhere at once.

    The request also brings the reports that the agent had not delivered, and names the attempts that survive it.
    """
    lost: AgentGone = await api.parsed(request, _GONE)
    wrong = name_problem("host", lost.host)
    if wrong is not None:
        raise Problem(wrong.code, wrong.message)
    api.authentication.check_host(request, lost.host)
    for field in ("incarnation", "reason"):
        value = getattr(lost, field)
        if len(value) > 200:
            raise bad_field(field, value, "up to 200 characters")
    try:
        kept = (upgraded_report(report) for record in lost.reports for report in _record.decode(record))
        latest = {(report.job, report.task, report.attempt): report for report in kept}  # there may be duplicates
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Problem("bad_field", f"reports: not reports of an agent: {error}") from None
    await api.services.sessions.gone(
        lost.host, lost.incarnation, lost.reason, tuple(latest.values()), frozenset(lost.surviving)
    )
    return api.reply(request, Empty())


ROUTES = (
    Route("GET", "/v1/agent", Permission.AGENT, connect, Mode.LEADER, "Connect an agent (WebSocket)",
          other_statuses=(101,)),
    Route("POST", "/v1/agent/gone", Permission.AGENT, gone, Mode.WRITE,
          "Report that an agent and all its tasks are dead", body=_GONE, returns=Empty),
)  # fmt: skip
