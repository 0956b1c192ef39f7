"""/v1/jobs/{job}/signal and /v1/jobs/{job}/requeue: act on the tasks of a job that are on hosts."""

from __future__ import annotations

from aiohttp import web
from msgspec import Struct

from depalma.master.api.context import Api, now
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.routes.task_cancellation import MAX_TASKS
from depalma.master.state.commands import RequeueTasks
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef
from depalma.model.attempts.signals import signal_named
from depalma.model.protocols.agents import SendSignal


class TasksToRequeue(Struct, frozen=True, forbid_unknown_fields=True):
    tasks: tuple[int, ...] | None = None  #: their indices; None = all
    by: str = ""


class SignalToSend(Struct, frozen=True, forbid_unknown_fields=True):
    signal: str  #: like "USR1"
    tasks: tuple[int, ...] | None = None  #: their indices; None = all


class TasksReached(Struct, frozen=True):
    count: int  #: the others are not on a host


_REQUEUE, _SIGNAL = BodyDecoder(TasksToRequeue), BodyDecoder(SignalToSend)


async def requeue(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends running tasks and queues them again, at no cost in retries."""
    wanted: TasksToRequeue = await api.parsed(request, _REQUEUE)
    job = _job_with(api, request, wanted.tasks or ())
    applied = await api.execute(RequeueTasks(idempotency_key(request), job.id, wanted.tasks, now(), wanted.by))
    assert isinstance(applied.value, int)
    return api.reply(request, TasksReached(applied.value), version=applied.version)


async def send_signal(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a signal to running tasks: to all of them, or to none if one cannot be reached. It is not replicated."""
    wanted: SignalToSend = await api.parsed(request, _SIGNAL)
    try:
        name = signal_named(wanted.signal)
    except ValueError as error:
        raise Problem("bad_field", f"signal: {error}") from error
    job = _job_with(api, request, wanted.tasks or ())
    # Again, since the job may have been submitted only while the body was read.
    api.access.check_subject(Permission.CONTROL, request)
    await api.record("job.signal", str(job.id))
    by_host: dict[str, list[AttemptRef]] = {}
    for index in job.running if wanted.tasks is None else job.running.keys() & wanted.tasks:
        attempt = job.running[index]
        by_host.setdefault(attempt.host, []).append((job.id, index, attempt.number))
    sessions = api.services.sessions.by_host
    for host in by_host:
        if host not in sessions:
            raise Problem("host_away", f"host {host} is not connected to the leader now; ask again")
    for host, attempts in by_host.items():
        sessions[host].send(SendSignal(tuple(attempts), name))
    return api.reply(request, TasksReached(sum(map(len, by_host.values()))))


def _job_with(api: Api, request: web.Request, indices: tuple[int, ...]) -> Job:
    """Returns the job of the path, if it has these tasks. Errors: Problem."""
    if len(indices) > MAX_TASKS:
        raise bad_field("tasks", f"{len(indices)} indices", f"at most {MAX_TASKS} in one request")
    job = find_job(api, request.match_info["job"])
    for index in indices:
        if not job.has(index):
            raise Problem("unknown_task", job.no_such_task(index))
    return job


ROUTES = (
    Route("POST", "/v1/jobs/{job}/requeue", Permission.CONTROL, requeue, Mode.WRITE,
          "End running tasks and queue them again", body=_REQUEUE, returns=TasksReached),
    Route("POST", "/v1/jobs/{job}/signal", Permission.CONTROL, send_signal, Mode.WRITE,
          "Send a signal to running tasks", body=_SIGNAL, returns=TasksReached),
)  # fmt: skip
