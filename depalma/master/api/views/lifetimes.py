"""Says how long what an ended job has stored will stay, in the words that `show` and the web UI print."""

from __future__ import annotations

import time

from aiohttp import web

from depalma.common.config import Settings
from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.views.caches import CACHES, Caches
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import (
    DAY_S,
    MAX_KEPT_TASKS,
    MAX_OLD_TASKS,
    EndedJobs,
    HistoryRule,
    ended_among,
    has_checkpoint,
    has_outputs,
    holder_text,
    stores_left_files,
    unstored_files,
)
from depalma.master.state.steps import Steps
from depalma.model.data.storage import Lifetime
from depalma.model.jobs import script_of


async def find_lifetimes(api: Api, request: web.Request, job: Job) -> tuple[Lifetime, ...]:
    """Asks the rule that removes jobs about one job. Only the jobs that follow it matter, so only they are read."""
    if job.finished_at is None:
        return ()
    state, settings = api.state, api.services.config.settings
    jobs = await in_slices(_with_descendants(state, request.app[CACHES], job))
    rule = HistoryRule(settings.history_days, settings.history_jobs, settings.results_last)
    ended = await in_slices(ended_among(jobs, rule))
    problem = api.services.kept_files.problem(job.id) if api.leads else ""
    if problem and not api.caller.may_read(job):  # It may name files.
        problem = "some cannot be stored"
    return lifetimes_of(job, ended, settings, now(), problem)


def _with_descendants(state: ClusterState, caches: Caches, job: Job) -> Steps[dict[int, Job]]:
    jobs, unread = {job.id: job}, [job.id]
    for source in unread:
        for one in (yield from caches.dependents.of(state, source, most=None)):
            if one in state.jobs and one not in jobs:
                jobs[one] = state.jobs[one]
                unread.append(one)
        yield
    return jobs


def lifetimes_of(job: Job, ended: EndedJobs, settings: Settings, now: float, problem: str = "") -> tuple[Lifetime, ...]:
    """Returns how long a job's stored data, left files and logs are kept; nothing until the job has ended.

    `problem` says why the left files of a kept job are not stored.
    """
    if job.finished_at is None or job.id not in ended.since:
        return ()
    in_store = {
        "outputs": has_outputs(job),
        "checkpoint": has_checkpoint(job),
        "returned values": job.spec.kind == "function" and not job.spec.pilots_of,
        "large arguments": job.spec.kind == "function" and job.keeps_arguments,
        "code": bool(script_of(job.spec) or (job.spec.project and job.spec.project.source)),
        "inputs": job.spec.inputs is not None,
    }
    old_at = ended.since[job.id] + settings.history_days * DAY_S
    lifetimes = []
    if not job.removed and (any(in_store.values()) or job.id in ended.kept_by):
        things = ", ".join(name for name, is_there in in_store.items() if is_there) or "the job"
        lifetimes.append(Lifetime(things, _in_store(job, ended, old_at, now)))
    if job.spec.kind == "function" and not job.removed and job.spec.keep and not job.keeps_arguments:
        lifetimes.append(Lifetime("large arguments", "only until their calls have succeeded, since --keep came later"))
    if job.started_at is not None:
        of_tags = [days for tag, days in settings.output_keep_tag_days.items() if tag in job.spec.tags]
        until = job.finished_at + max(of_tags, default=settings.output_keep_days) * DAY_S
        if not (job.id in ended.kept_by or _stays_while_room(job, ended)) and now < old_at:
            until = min(until, old_at)  # Nothing of an archived job can be fetched from its hosts.
        has_left_files = not job.removed and job.done.has_left_files()
        if has_left_files and not job.spec.outputs and (job.spec.keep or job.done.has_outputs):
            has_left_files = any(unstored_files(job, 0, job.done.rows))
        if has_left_files and stores_left_files(job):
            has_left_files = False
            lifetimes.append(Lifetime("left files", f"not kept; {problem}" if problem else "being stored (--keep)"))
        how_long = f"until {_day(until)}, if their hosts have room"
        if until < now:
            how_long = f"expired on {_day(until)}, except for the end of each log"
        lifetimes.append(Lifetime("left files, logs" if has_left_files else "logs", how_long))
    return tuple(lifetimes)


def _stays_while_room(job: Job, ended: EndedJobs) -> bool:
    """Returns whether a job's results outlast `history_days` for as long as the store has room."""
    return job.id in ended.lasting and job.total <= MAX_OLD_TASKS


def _in_store(job: Job, ended: EndedJobs, old_at: float, now: float) -> str:
    """Returns the words for how long a job's data stays in the store. `old_at` is when `history_days` runs out."""
    if keeper := ended.kept_by.get(job.id):
        if keeper.id == job.id:
            return "until you remove the job (--keep)"
        return f"for as long as {holder_text(keeper, job)} is kept, which was made from it"
    if _stays_while_room(job, ended):
        how_long = "while the store has room" if old_at < now else f"until {_day(old_at)}, then while there is room"
    else:
        how_long = "only while another job needs them" if old_at < now else f"until {_day(old_at)}"
    if job.total > MAX_KEPT_TASKS:
        return f"{how_long}; it has too many tasks to be kept for good"
    return f"{how_long}; for good with: depalmactl set {job.id} --keep"


def _day(at: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(at))
