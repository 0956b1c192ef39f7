"""/v1/queue, `why` and `explain`: whose turn it is, why a job or task waits or has ended, and what would help."""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from heapq import merge
from itertools import chain, islice
from typing import Any

from aiohttp import web

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.permissions import permitted
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import MAX_INTEGER, integer, quantity_fields
from depalma.master.api.reuse_forecasts import reuse_lines
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import archive_line, or_archived
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.routes.tasks import find_task, task_index
from depalma.master.api.schemas import Explanation
from depalma.master.api.views.job_details import failing_hosts, find_verdict
from depalma.master.api.views.job_search import job_rows
from depalma.master.api.views.parameters import PAGE_QUERY, number_of, page_of, text_of, with_job
from depalma.master.scheduler.candidates import busy_lines, reduced_slots
from depalma.master.scheduler.forecast import Forecast, Forecaster
from depalma.master.scheduler.preemption import ending_lines
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import SetJobs
from depalma.master.state.handlers.job_changes import change_problem
from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queries.deadlocks import deadlock_of
from depalma.master.state.queries.dependent_jobs import failed_before
from depalma.master.state.queries.explanation import needs_text
from depalma.master.state.queries.explanation import why as why_lines
from depalma.master.state.queries.never_starts import never_warning
from depalma.master.state.queries.obstacles import obstacles
from depalma.master.state.queries.placement_reasons import explain, waiting_reason
from depalma.master.state.queries.progress import job_warnings
from depalma.master.state.queries.queue_position import jobs_ahead, position_lines, queues_in_turn
from depalma.master.state.queries.verdict import repeated_returns
from depalma.master.state.queries.waits import installing_text
from depalma.master.state.queue.eligibility import room_of_gang
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.queue.ready_jobs import UserQueues
from depalma.master.state.queue.resource_requests import request_of
from depalma.master.state.task_states import QUEUED
from depalma.model.api.job_views import QueuePage, WhyWaiting
from depalma.model.api.views import Outage
from depalma.model.submission.job_changes import JobChanges, changed_spec

_WHAT_IF = (
    "memory_max_bytes",  # It comes first, so that a range in `memory_bytes` replaces it.
    "memory_bytes",
    "cpus",
    "gpus",
    "gpu_memory_bytes",
    "gpu_model",
    "group",
    "labels",
    "priority",
    "timeout_s",
    "start_at",
    "hosts",
)
_AHEAD = 10


def _ids(queues: UserQueues) -> Iterator[int]:
    """Returns the ids of the jobs in a user's queues, merged in ascending order."""
    return iter(merge(*(queue.jobs for _, queue in queues.heads)))


async def queue(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the jobs that have a task ready to start, in the order in which the scheduler would serve them now."""
    page = page_of(request)
    ids = islice(chain.from_iterable(map(_ids, queues_in_turn(api.state))), page.start, page.stop)
    return api.reply(request, QueuePage(api.state.ready.jobs, page.start, job_rows(api, ids)))


def _changes(request: web.Request) -> dict[str, Any]:
    """Returns the what-if changes in the query, by the fields of a job."""
    query = request.query
    changes: dict[str, Any] = {}
    for name in filter(query.__contains__, _WHAT_IF):
        if name in ("group", "gpu_model"):
            changes[name] = text_of(query, name)
        elif name == "labels":
            changes[name] = tuple(filter(None, query[name].splitlines()))
        elif name.endswith(("_bytes", "_s")):
            changes |= quantity_fields(name, query[name])
        elif name in ("priority", "hosts"):
            changes[name] = integer(query[name], name, least=1 if name == "hosts" else -MAX_INTEGER)
        else:
            changes[name] = number_of(query, name, 0.0, "a number, 0 or more")
    return changes


def _tried(job: Job, changes: dict[str, Any]) -> Job:
    """Returns a copy of the job with the changes, or the job itself if there are none. The copy is not in the state."""
    if not changes:
        return job
    hosts, former_hosts = changes.get("hosts"), job.spec.hosts or 1
    if hosts:  # Each host has a task of its own.
        changes = changes | {"gang": hosts, "count": job.spec.count // former_hosts * hosts}
    tried = copy(job)
    tried.spec = changed_spec(job.spec, changes)
    if wrong := spec_problem(tried.spec):
        raise Problem(wrong.code, wrong.message)
    tried.request, tried.queue = request_of(tried.spec, job.code_index, is_personal=job.request.is_personal), None
    tried.asleep = tried.spec.start_at > now()
    if hosts:
        tried.states = job.states[: job.total - job.queued] + bytes([QUEUED]) * (job.queued // former_hosts * hosts)
    return tried


def _refusal(api: Api, request: web.Request, job: Job, changes: dict[str, Any]) -> str:
    """Returns why `set` would refuse the caller these changes of a job; empty if it would make them."""
    settable = {name: value for name, value in changes.items() if name != "hosts"}
    try:
        permitted(SetJobs("", (job.id,), now(), changes=JobChanges(**settable)), api.caller, api.state, request)
    except Problem as problem:
        return problem.detail
    if changes.get("hosts", job.spec.hosts) != job.spec.hosts:
        again = f"depalmactl submit --like {job.id} --hosts {changes['hosts']}"
        return f"a job keeps its number of hosts; cancel it and submit a copy, as with `{again}`"
    wrong = change_problem(api.state, job, settable, now())
    return wrong.message if wrong else ""


def _starting(state: ClusterState, job: Job) -> int:
    """Returns how many of a job's queued tasks could start now, given hosts, quotas and limits, in whole gangs."""
    hosts, holders = state.hosts.values(), holders_of(job)
    bounds = [
        job.queued - job.blocked,
        max(min(room_of_gang(way, hosts)[0], state.quotas.room(holders, way)) for way in job.request.variants),
        job.spec.max_running - len(job.running) if job.spec.max_running else job.queued,
    ]
    if (usage := state.shares.by_user.get(job.spec.user)) is not None:
        bounds.append(state.limits.room_of(job, usage))
    return max(0, min(bounds) - min(bounds) % (job.request.gang or 1))


def _outages(api: Api, job: Job) -> Iterator[Outage]:
    """Yields the outage of each of a job's attempts that is on a silent host."""
    for host in api.state.hosts.values():
        if host.state == "suspect" and job.id in host.by_job:
            for (job_id, index, _), attempt in host.attempts.items():
                outage = api.services.sessions.outage_of(job, index, attempt) if job_id == job.id else None
                if outage is not None:
                    yield outage


def _forecast(api: Api, job: Job, tried: Job, at: float) -> Forecast:
    """Estimates when the job starts if it asks for what `tried` does, by the state and by what the leader knows."""
    if not job.queued:
        return Forecast(None, "it has no task that waits")
    if api.services.sessions.review.missing_data.reason(job.id):
        return Forecast(None, "it starts when its data is back")
    if repeated_returns(job):
        return Forecast(None, "it keeps coming back to the queue")
    failing = failing_hosts(api, job)
    offers = {name: offer for name, offer in api.services.free_capacity().items() if name not in failing}
    limits_s = {job.id: tried.spec.timeout_s}  # It holds for the running tasks too.
    forecast = Forecaster(api.state, offers, api.services.rates.mean_s, at, limits_s).start(tried)
    if forecast.at is not None and forecast.at <= at and installing_text(api.state, job):
        return Forecast(None, "it starts when its environment is installed")
    return forecast


@with_job
async def why(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Explains why a job waits and when it may start. With resources in the query, answers as if it asked for those.

    `labels` has one rule a line.
    """
    changes = _changes(request)
    tried, state, at = _tried(job, changes), api.state, now()
    waits, forecast = job.queued > 0, _forecast(api, job, tried, at)
    review, failing = api.services.sessions.review, failing_hosts(api, job)
    ahead_total, ahead = jobs_ahead(state, job, tried, _AHEAD) if waits else (0, [])
    reduced = reduced_slots(api.services.free_capacity())
    verdict, quotes = await find_verdict(api, tried), api.caller.quotes(job)
    answer = WhyWaiting(
        verdict=verdict.line,
        never_starts=bool(never_warning(state, tried)),
        in_the_way=job_rows(api, verdict.in_the_way),
        job=job.id,
        reuses=job.spec.reuse,
        causes=job_rows(api, (await in_slices(failed_before(state, [job])))[0][:_AHEAD]),
        state=tried.state(),
        waiting=tried.queued,
        reason="" if job.is_final else waiting_reason(state, tried, quotes) or review.pause_reason(job.id, quotes),
        needs=needs_text(tried),
        asked={name: getattr(tried.spec, name) for name in _WHAT_IF} | {"labels": "\n".join(tried.spec.labels)},
        what_if=tried is not job,
        refusal=_refusal(api, request, job, changes) if changes else "",
        ahead_total=ahead_total,
        ahead=job_rows(api, ahead),
        position=position_lines(state, tried) if job.ready and tried.spec.priority >= job.spec.priority else [],
        starting=_starting(state, tried) if forecast.at is not None and forecast.at <= at else 0,
        starts_about=forecast.at and round(forecast.at),
        forecast=forecast.why,
        warnings=job_warnings(state, job) if api.caller.may_read(job) else (),
        outages=list(islice(_outages(api, job), _AHEAD)),
        obstacles=await in_slices(obstacles(state, tried.request, reduced, failing)) if waits else [],
    )
    return api.reply(request, answer)


async def _explanation(api: Api, job: Job, index: int | None) -> Explanation:
    """Returns the lines about a job or one of its tasks: those of the state, and what only the leader knows."""
    quotes, sessions = api.caller.quotes(job), api.services.sessions
    lines = why_lines(api.state, job, index, quotes)
    if index is None and job.queued:
        offers = api.services.free_capacity()
        lines += busy_lines(offers) if job.ready else ()
        if offers and not (job.running or job.held or job.suspension is not None):
            lines.insert(2, _forecast(api, job, job, now()).line())
        if paused := sessions.review.pause_reason(job.id, quotes):
            lines.insert(1, paused)
    lines[1:1] = ending_lines(api.state, job, index, sessions.why_ending)
    deadlock = deadlock_of(api.state, job) if index is None else ""
    reuse = await reuse_lines(api, job, index)
    return Explanation([*reuse, *lines], deadlock, reuse)


async def explain_job(api: Api, request: web.Request) -> web.StreamResponse:
    """Explains the state of a job: what it waits for, or how it ended."""
    return api.reply(request, await _explanation(api, find_job(api, request.match_info["job"]), None))


async def explain_task(api: Api, request: web.Request) -> web.StreamResponse:
    """Explains the state of a task: what it waits for, or how it ended."""
    return api.reply(request, await _explanation(api, *find_task(api, request.match_info["task"])))


async def explain_archived(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Explains how a forgotten job, or one of its tasks, ended."""
    index = task_index(job, request.match_info["task"]) if "task" in request.match_info else None
    lines = [*explain(api.state, job, index, api.caller.quotes(job)), archive_line(api, job)]
    return api.reply(request, Explanation(lines))


ROUTES = (
    Route("GET", "/v1/queue", Permission.VIEW, queue, Mode.READ, "List the waiting jobs in the order of their turn",
          query=PAGE_QUERY, returns=QueuePage),
    Route("GET", "/v1/jobs/{job}/why", Permission.VIEW, why, Mode.READ, "Say why a job waits, or try other requests",
          query=READ_QUERY | set(_WHAT_IF), returns=WhyWaiting),
    Route("GET", "/v1/jobs/{job}/explain", Permission.VIEW, or_archived(explain_job, explain_archived), Mode.READ,
          "Explain the state of a job", query=READ_QUERY, returns=Explanation),
    Route("GET", "/v1/tasks/{task}/explain", Permission.VIEW, or_archived(explain_task, explain_archived), Mode.READ,
          "Explain the state of a task", query=READ_QUERY, returns=Explanation),
)  # fmt: skip
