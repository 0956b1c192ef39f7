"""/v1/jobs/{job}/signal and /v1/jobs/{job}/requeue: act on the tasks of a job that are on hosts."""

from __future__ import annotations

from collections.abc import Callable

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, digest_of, refuse_if
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.routes.task_cancellation import MAX_TASKS
from depalma.master.api.task_previews import tasks_preview
from depalma.master.state.commands import RequeueTasks
from depalma.master.state.handlers.task_cancellation import can_be_requeued, requeue_problem
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef
from depalma.model.api.previews import Preview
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
    command = RequeueTasks(idempotency_key(request), job.id, wanted.tasks, now(), wanted.by)

    async def preview() -> Preview:
        api.permitted(command)
        refuse_if(requeue_problem(api.state, command))
        return await _preview(api, job, wanted.tasks, can_be_requeued, "be ended, and queued again")

    await ask_first(api, request, preview, "requeue_tasks")
    applied = await api.execute(command)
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

    async def preview() -> Preview:
        _attempts_by_host(api, job, wanted.tasks)
        # Most signals end a program that does not handle them.
        fate = f"get the signal {name}"
        return await _preview(api, job, wanted.tasks, lambda _, index: index in job.running, fate)

    await ask_first(api, request, preview, lambda: False)
    await api.record("job.signal", str(job.id))
    by_host = _attempts_by_host(api, job, wanted.tasks)
    for host, attempts in by_host.items():
        api.services.sessions.by_host[host].send(SendSignal(tuple(attempts), name))
    return api.reply(request, TasksReached(sum(map(len, by_host.values()))))


def _attempts_by_host(api: Api, job: Job, indices: tuple[int, ...] | None) -> dict[str, list[AttemptRef]]:
    """Returns the live attempts of these tasks, or of all. Errors: Problem host_away."""
    by_host: dict[str, list[AttemptRef]] = {}
    for index in job.running if indices is None else job.running.keys() & indices:
        attempt = job.running[index]
        by_host.setdefault(attempt.host, []).append((job.id, index, attempt.number))
    for host in by_host:
        if host not in api.services.sessions.by_host:
            raise Problem("host_away", f"host {host} is not connected to the leader now; ask again")
    return by_host


async def _preview(
    api: Api, job: Job, indices: tuple[int, ...] | None, is_hit: Callable[[Job, int], bool], fate: str
) -> Preview:
    """Returns the preview of an action on these tasks of a job, or on all that are on hosts."""
    tasks = [(job.id, index) for index in sorted(job.running if indices is None else set(indices))]
    if not tasks:
        return Preview(will_not=[f"Job {job.id} has no such task on a host."], digest=digest_of())
    why = "this is only for running tasks that go on"
    return await in_slices(tasks_preview(api.state, tasks, is_hit, fate=fate, spared_because=why))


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
          "End running tasks and queue them again", PREVIEW_QUERY, body=_REQUEUE, returns=TasksReached),
    Route("POST", "/v1/jobs/{job}/signal", Permission.CONTROL, send_signal, Mode.WRITE,
          "Send a signal to running tasks", PREVIEW_QUERY, body=_SIGNAL, returns=TasksReached),
)  # fmt: skip
