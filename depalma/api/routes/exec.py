"""/v1/jobs/{id}/exec and /v1/exec/{visit}: run a command or a shell inside a running task.

The request comes first: any master takes it, and it is recorded as an event, or refused with a reason. The user then
opens a WebSocket to the leader with the key of that request; the leader relays its messages to the host unread.
"""

from __future__ import annotations

from aiohttp import WSCloseCode, web
from msgspec import Struct

from depalma.api.context import Api, now
from depalma.api.problems import Problem, bad_field, shown
from depalma.api.request_parsing import BodyDecoder, plain_key
from depalma.api.route import Mode, Permission, Route
from depalma.api.routes.jobs import find_job
from depalma.leader.exec_sessions import COME_WITHIN_S, ExecRequest
from depalma.model.exec_protocol import MAX_MESSAGE_BYTES, MAX_SIDE
from depalma.model.views import ExecGranted
from depalma.state.commands import CommandRejected, ExecTask
from depalma.state.handlers.exec import exec_target

#: How often a user's client is pinged; one that does not answer is disconnected.
ALIVE_S = 10.0


class ExecToStart(Struct, frozen=True, forbid_unknown_fields=True):
    argv: tuple[str, ...] = ()  #: empty: a shell
    task: int | None = None  #: its index; None: the only running one
    tty: bool = False
    rows: int = 24
    columns: int = 80
    terminal: str = ""  #: the user's TERM
    by: str = ""


_EXEC = BodyDecoder(ExecToStart)


async def start(api: Api, request: web.Request) -> web.StreamResponse:
    """Records the exec session, and expects one connection with its key."""
    job = find_job(api, request.match_info["job"])
    wanted = _checked(await api.parsed(request, _EXEC))
    key = plain_key(request)
    if not (key.isascii() and key.isalnum()):
        raise bad_field("Idempotency-Key", key, "letters and digits: it becomes part of a path")
    ref = exec_target(job, wanted.task)
    if isinstance(ref, CommandRejected):
        raise Problem(ref.code, ref.message)
    exec_sessions = api.services.sessions.exec_sessions
    exec_sessions.check(job.running[ref[1]].host)
    command = ExecTask(api.caller.scoped(key), job.id, wanted.task, wanted.argv, now(), wanted.by, wanted.tty)
    repeated = api.state.dedup.find("visit", command.request) is not None
    applied = await api.execute(command)
    ref = applied.value  # type: ignore[assignment]
    if ref[0] != job.id:
        raise bad_field("Idempotency-Key", key, "one that was not used for another job")
    attempt = job.running.get(ref[1])
    if attempt is None or attempt.number != ref[2]:
        raise Problem("not_running", f"task {job.id}.{ref[1]} has just ended")
    if repeated:  # the state records a key once, but each request opens a session
        await api.record("task.exec", f"{job.id}.{ref[1]}")
    come_by = exec_sessions.clock() + COME_WITHIN_S
    terminal = wanted.tty, wanted.rows, wanted.columns, wanted.terminal
    exec_sessions.expect(command.request, ExecRequest(ref, attempt.host, wanted.argv, *terminal, come_by))
    granted = ExecGranted(key, f"/v1/exec/{key}", f"{job.id}.{ref[1]}", ref[2], attempt.host)
    return api.reply(request, granted, version=applied.version)


def _checked(wanted: ExecToStart) -> ExecToStart:
    """Returns the request if its fields are in range. Errors: Problem bad_field."""
    for field in ("rows", "columns"):
        if not 1 <= getattr(wanted, field) <= MAX_SIDE:
            raise bad_field(field, getattr(wanted, field), f"a whole number, 1 to {MAX_SIDE}")
    for field in ("terminal", "by"):
        if len(getattr(wanted, field)) > 200 or "\0" in getattr(wanted, field):
            raise bad_field(field, shown(getattr(wanted, field)), "up to 200 characters, no NUL")
    return wanted


async def connect(api: Api, request: web.Request) -> web.StreamResponse:
    """Relays between the user and the process on the host, until either end closes."""
    # Checked before the key is used up, so that a request without an upgrade does not cost the session.
    websocket = web.WebSocketResponse(
        max_msg_size=MAX_MESSAGE_BYTES + 1, compress=False, timeout=1.0, heartbeat=ALIVE_S
    )
    if not websocket.can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")
    exec_sessions = api.services.sessions.exec_sessions
    key = request.match_info["visit"]
    wanted = exec_sessions.take(api.caller.scoped(key)) if key.isalnum() else None
    if wanted is None:
        raise Problem(
            "unknown_visit", "no exec session with this key is waiting: it has expired, or was opened already"
        )
    await websocket.prepare(request)
    await exec_sessions.serve(websocket, wanted)
    if not websocket.closed:
        await websocket.close(code=WSCloseCode.OK)
    return websocket


ROUTES = (
    Route("POST", "/v1/jobs/{job}/exec", Permission.ENTER, start, Mode.WRITE,
          "Request an exec session: a command, or a shell, in a running task", body=_EXEC, returns=ExecGranted),
    Route("GET", "/v1/exec/{visit}", Permission.ENTER, connect, Mode.LEADER, "Connect to an exec session (WebSocket)",
          other_statuses=(101,)),
)  # fmt: skip
