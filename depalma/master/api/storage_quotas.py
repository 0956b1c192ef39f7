"""Refuses new work of users, tags and groups that store, or would keep, more than their quota allows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from depalma.common.blob_files.errors import OverQuota
from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.services import RequestContext
from depalma.master.state.commands import (
    AddSchedule,
    AddTasks,
    AnyLogCommand,
    RetryJobs,
    SetJobs,
    SubmitGraph,
    SubmitJob,
)
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import (
    MAX_KEPT_JOBS,
    MAX_KEPT_TASKS,
    all_unstored_files,
    held_by,
    kept_jobs,
)
from depalma.master.state.queue.quotas import Holder
from depalma.master.state.snapshot.new_cluster import blobs_of_data_sets
from depalma.model import JobSpec
from depalma.model.jobs import jobs_read_by
from depalma.model.text.amounts import size_text

_ADVICE = "release a job with: depalmactl set JOB --no-keep"
_MOST_NAMED = 3


async def admit_work(api: RequestContext, command: AnyLogCommand) -> None:
    """Refuses a log command that submits work for a user, group or tag over its storage quota, or keeps too much.

    Errors: OverQuota.
    """
    await _admit_keeping(api, command)
    caller, blobs = api.caller, api.services.blobs
    # What a task submits is part of a running job, whose result must not be lost to a quota.
    if not blobs.ledger.accounts or caller.kind == "task":
        return
    match command:
        case SubmitJob():
            kind, specs = "submit", [command.spec]
        case SubmitGraph():
            kind, specs = "graph", list(command.specs)
        case AddSchedule():
            kind, specs = "schedule.add", [command.spec]
        case AddTasks() if command.job in api.state.jobs:
            kind, specs = "add_tasks", [api.state.jobs[command.job].spec]
        case _:
            return
    holders: set[Holder] = set()
    for spec in specs:
        user = caller.submits_as(spec.user)
        holders.update([("user", user), ("group", spec.group), *(("tag", tag) for tag in spec.tags)])
    try:
        await blobs.admission.admit_submission(holders & blobs.ledger.accounts.keys(), has_token=caller.proven)
    except OverQuota:
        await api.services.barrier()
        # The retry of an accepted request must get its original answer, not a refusal.
        if api.state.dedup.peek(kind, command.request) is None:
            raise


async def _admit_keeping(api: RequestContext, command: AnyLogCommand) -> None:
    """Checks the limits on kept jobs if a log command submits, extends or marks a job with `keep`.

    The limits are the user's quota, and what the masters' memory allows.

    A kept job stays until it is removed, and so do the jobs whose files it read. They take the masters' memory and
    their user's storage quota.

    Errors: OverQuota.
    """
    jobs = api.state.jobs
    new_specs: list[JobSpec] = []
    newly_kept: list[Job] = []
    added_tasks = 0
    match command:
        case SubmitJob() if command.spec.keep:
            kind, new_specs = "submit", [command.spec]
        case SubmitGraph():
            kind, new_specs = "graph", _held_steps(command.specs)
        case AddTasks() if command.job in jobs and jobs[command.job].spec.keep:
            kind, added_tasks = "add_tasks", command.count
        case SetJobs() | RetryJobs() if command.changes and command.changes.keep:
            kind = "set" if isinstance(command, SetJobs) else "retry"
            newly_kept = [job for job in map(jobs.get, set(command.jobs)) if job and not job.spec.keep]
        case _:
            return
    if not (new_specs or newly_kept or added_tasks):
        return
    kept = await in_slices(kept_jobs(api.state)) + newly_kept
    # A new job stores little so far, but keeps the jobs that it reads. No quota refuses what a task submits.
    added: defaultdict[str, list[JobSpec]] = defaultdict(list)  # by user
    for spec in filter(jobs_read_by, new_specs) if api.caller.kind != "task" else ():
        added[api.caller.submits_as(spec.user)].append(spec)
    try:
        await _check_memory(api, kept, new_specs, added_tasks)
        for user in sorted({job.spec.user for job in newly_kept} | added.keys()):
            held = await _with_sources(api, [job for job in kept if job.spec.user == user], added[user])
            left_bytes = 0
            for job in (job for job in newly_kept if job.spec.user == user):
                left_bytes += sum(one.size_bytes for one in await in_slices(all_unstored_files(job)))
            await _check_quota(api, user, held, left_bytes)
    except OverQuota:
        await api.services.barrier()
        # The retry of an accepted request must get its original answer, not a refusal.
        if api.state.dedup.peek(kind, command.request) is None:
            raise


def _held_steps(specs: Sequence[JobSpec]) -> list[JobSpec]:
    """Returns the jobs of a new graph that are kept, and those of it that are behind them."""
    held = [place for place, spec in enumerate(specs) if spec.keep]
    known = set(held)
    for place in held:
        taken = {-1 - one.job for one in specs[place].after if one.files or one.checkpoint or one.gives_tasks}
        held += (new := {source for source in taken - known if 0 <= source < len(specs)})
        known |= new
    return [specs[place] for place in held]


async def _with_sources(api: RequestContext, kept: list[Job], new_specs: Sequence[JobSpec]) -> set[int]:
    """Returns the ids of the jobs that stay for the sake of the kept ones, and of new ones with these specs."""
    jobs = api.state.jobs
    read = {(job, api.caller.submits_as(spec.user)) for spec in new_specs for job in jobs_read_by(spec)}
    own = [jobs[job] for job, user in read if job in jobs and jobs[job].spec.user == user]
    return {job for job, _ in read}.union(await in_slices(held_by(jobs, kept + own)))


async def _check_memory(api: RequestContext, kept: list[Job], new_specs: Sequence[JobSpec], added_tasks: int) -> None:
    """Refuses to keep more jobs or tasks than the masters' memory allows. The sources of kept jobs count too."""
    ids = await _with_sources(api, kept, new_specs)
    held = list(filter(None, map(api.state.jobs.get, ids)))
    jobs = len(held) + len(new_specs)
    tasks = sum(job.total for job in held) + sum(spec.count for spec in new_specs) + added_tasks
    if jobs <= MAX_KEPT_JOBS and tasks <= MAX_KEPT_TASKS:
        return
    message = (
        f"the masters keep at most {MAX_KEPT_JOBS:,} jobs with {MAX_KEPT_TASKS:,} tasks in all, counting the jobs "
        f"whose files these took, and this would make {jobs:,} with {tasks:,}"
    )
    if largest := sorted((job for job in kept if job.spec.keep), key=lambda job: -job.total)[:_MOST_NAMED]:
        message += f"; the largest kept jobs are {', '.join(str(job.id) for job in largest)}; {_ADVICE}"
    raise OverQuota(message)


async def _check_quota(api: RequestContext, user: str, kept: set[int], left_bytes: int) -> None:
    """Refuses if the blobs of the jobs in `kept`, and the left files that will be stored, exceed the user's quota.

    Only these jobs count, so that a user who is over the quota can still keep the one job that matters.
    """
    blobs, slices = api.services.blobs, Slices()
    await blobs.ledger.refresh()
    quota_bytes = blobs.admission.quota_bytes(("user", user), has_token=user in api.state.users.by_name)
    if quota_bytes is None:
        return
    counted, kept_bytes = set(blobs_of_data_sets(api.state)), left_bytes
    for job, digests in blobs.referenced.charged_by_job():
        if job.id in kept:
            kept_bytes += sum(map(blobs.ledger.size, digests - counted))
            counted |= digests
        await slices.pause_if_due()
    if kept_bytes > quota_bytes:
        raise OverQuota(
            f"the kept jobs of {user} would take {size_text(kept_bytes)}, with the jobs and the former versions of "
            f"data sets that they have read, and the quota is {size_text(quota_bytes)}; {_ADVICE}, or store only a "
            "job's own files with: depalmactl data add NAME job:JOB"
        )
