"""/v1/jobs/{id}/exec, /attach and /tunnel: the ways into a running task.

The request comes first: any master takes it, and it is recorded as an event, or refused with a reason. The user then
connects a stream with the key of that request (task_streams.py).
"""

from __future__ import annotations

from urllib.parse import quote

from aiohttp import web
from msgspec import Struct

from depalma.master.api.client_versions import require_own_release
from depalma.master.api.context import Api, now
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.api.request_parsing import BodyDecoder, plain_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.leader.exec_sessions import COME_WITHIN_S, ExecRequest
from depalma.master.state.commands import ExecTask, LogCommandRejected
from depalma.master.state.handlers.exec import exec_target
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.agents import OpenExec, OpenTerminal, OpenTunnel
from depalma.model.protocols.exec_sessions import MAX_SIDE


class ExecToStart(Struct, frozen=True, forbid_unknown_fields=True):
    argv: tuple[str, ...] = ()  #: empty: a shell
    task: int | None = None  #: its index; None: the only running one
    tty: bool = False
    rows: int = 24
    columns: int = 80
    terminal: str = ""  #: the user's TERM
    by: str = ""


_EXEC = BodyDecoder(ExecToStart)


class TunnelToOpen(Struct, frozen=True, forbid_unknown_fields=True):
    task: int | None = None  #: its index; None: the only running one


_TUNNEL = BodyDecoder(TunnelToOpen)


class TerminalToAttach(Struct, frozen=True, forbid_unknown_fields=True):
    task: int | None = None  #: its index; None: the only running one
    rows: int = 24
    columns: int = 80


_ATTACH = BodyDecoder(TerminalToAttach)


async def start(api: Api, request: web.Request) -> web.StreamResponse:
    """Records an exec session in a running task, and returns the key with which the client connects to it.

    Connect to the answer's `stream` within 15 seconds. An `Idempotency-Key` must consist of letters and digits here.

    Each message of the stream is a msgpack array. The user sends `["data", 0, BYTES]` (at most 256 KiB), `["end"]`,
    `["signal", "INT"]` and `["size", ROWS, COLUMNS]`. The task sends `["data", 1, BYTES]`, with 2 for stderr, and at
    last `["over", EXIT_CODE, ERROR]`. Both confirm data with `["credit", N]`, and at most 2 MiB may be unconfirmed, or
    256 KiB from a terminal. When the stream ends, the command is killed.
    """
    job = find_job(api, request.match_info["job"])
    wanted = _checked(await api.parsed(request, _EXEC))
    key = _key(request)
    ref, _ = _target(api, job, wanted.task)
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
    opens = OpenExec(0, *ref, wanted.argv, wanted.tty, wanted.rows, wanted.columns, wanted.terminal)
    return api.reply(request, _grant(api, job, key, opens, attempt.host), version=applied.version)


async def tunnel(api: Api, request: web.Request) -> web.StreamResponse:
    """Records a tunnel to the ports of a task, and returns the key with which the client connects its stream.

    Each message is a kind (1 byte), a number that you choose for the connection (8 bytes), and a body. The kinds are 0
    open (the port's name), 1 accepted, 2 data, 3 credit (4 bytes; each side starts with 64 KiB), 4 end of data, and 5
    close (an error, or nothing).
    """
    job = find_job(api, request.match_info["job"])
    wanted = await api.parsed(request, _TUNNEL)
    key = _key(request)
    ref, host = _target(api, job, wanted.task)
    guest = "" if api.caller.owns(job) else api.caller.name
    await api.record("task.forward", f"{job.id}.{ref[1]}")
    return api.reply(request, _grant(api, job, key, OpenTunnel(*ref, guest), host))


async def attach(api: Api, request: web.Request) -> web.StreamResponse:
    """Records a session on the terminal of a task, and returns the key with which the client connects its stream.

    The input of the byte 0xff and `detach` detaches. The exit code is 0 if the command has ended, 3 if you have
    detached, and 4 if somebody else has attached.
    """
    job = find_job(api, request.match_info["job"])
    wanted = await api.parsed(request, _ATTACH)
    _check_size(wanted)
    key = _key(request)
    if not job.spec.terminal:
        advice = f"`depalmactl logs -f {job.id}` shows its output, and `depalmactl exec {job.id}` opens a shell in it"
        raise Problem("no_terminal", f"job {job.id} has no terminal; {advice}")
    ref, host = _target(api, job, job.first if job.spec.hosts else wanted.task)
    await api.record("task.attach", f"{job.id}.{ref[1]}")
    opens = OpenTerminal(0, *ref, (), tty=True, rows=wanted.rows, columns=wanted.columns)
    return api.reply(request, _grant(api, job, key, opens, host))


def _key(request: web.Request) -> str:
    """Returns the request's Idempotency-Key, which also names the session in the URL that the client connects to."""
    require_own_release(request.headers.get("User-Agent", ""), "to enter a task")  # 0.7 cannot read the answer.
    key = plain_key(request)
    if not (key.isascii() and key.isalnum()):
        raise bad_field("Idempotency-Key", key, "letters and digits: it becomes part of a path")
    return key


def _target(api: Api, job: Job, task: int | None) -> tuple[AttemptRef, str]:
    """Returns the running attempt of a task, or of the job's only running task, and its host, if it can be entered.

    Errors: Problem, Rejected.
    """
    ref = exec_target(job, task)
    if isinstance(ref, LogCommandRejected):
        raise Problem(ref.code, ref.message, job=ref.job)
    host = job.running[ref[1]].host
    api.services.sessions.exec_sessions.check(host)
    return ref, host


def _grant(api: Api, job: Job, key: str, opens: OpenExec | OpenTunnel, host: str) -> ExecGranted:
    """Registers a session that the client may open within COME_WITHIN_S, and returns the path of its stream."""
    exec_sessions = api.services.sessions.exec_sessions
    exec_sessions.expect(
        api.caller.stream_key(job, key), ExecRequest(opens, host, exec_sessions.clock() + COME_WITHIN_S)
    )
    stream = f"/v1/streams/{opens.job}/{key}?host={quote(host)}"
    return ExecGranted(key, f"{opens.job}.{opens.task}", opens.attempt, host, stream)


def _check_size(wanted: ExecToStart | TerminalToAttach) -> None:
    """Refuses a terminal whose number of rows or columns is out of range."""
    for field in ("rows", "columns"):
        if not 1 <= getattr(wanted, field) <= MAX_SIDE:
            raise bad_field(field, getattr(wanted, field), f"a whole number, 1 to {MAX_SIDE}")


def _checked(wanted: ExecToStart) -> ExecToStart:
    """Returns the request if its fields are in range. Errors: Problem bad_field."""
    _check_size(wanted)
    for field in ("terminal", "by"):
        if len(getattr(wanted, field)) > 200 or "\0" in getattr(wanted, field):
            raise bad_field(field, shown(getattr(wanted, field)), "up to 200 characters, no NUL")
    return wanted


ROUTES = (
    Route("POST", "/v1/jobs/{job}/exec", Permission.ENTER, start, Mode.WRITE,
          "Request an exec session: a command, or a shell, in a running task", body=_EXEC, returns=ExecGranted),
    Route("POST", "/v1/jobs/{job}/tunnel", Permission.FORWARD, tunnel, Mode.WRITE,
          "Request a tunnel to the ports of a running task", body=_TUNNEL, returns=ExecGranted),
    Route("POST", "/v1/jobs/{job}/attach", Permission.ENTER, attach, Mode.WRITE,
          "Request a session on the terminal of a running task", body=_ATTACH, returns=ExecGranted),
)  # fmt: skip
