"""Decides which ended jobs stay in the state, and which of them go first when room is needed (ADR 0064). [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.sources import needed_jobs
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.submission.sources import jobs_read_by

DAY_S = 86_400
#: Age no longer limits the memory that jobs with results take, so these numbers do.
MAX_OLD_TASKS = 200_000
MAX_KEPT_TASKS = 100_000
MAX_KEPT_JOBS = 10_000


class HistoryRule(NamedTuple):
    """What the cluster file says about ended jobs."""

    days: float
    most_jobs: int
    results_last: bool  #: jobs with results stay beyond `days`


@dataclass
class EndedJobs:
    """The ended jobs that may be forgotten: neither kept, nor read by a kept or an unfinished job."""

    jobs: list[Job] = field(default_factory=list)  #: the oldest first
    #: By job, the time from which its age counts: its end, or that of the last job with results that has read it.
    since: dict[int, float] = field(default_factory=dict)
    lasting: set[int] = field(default_factory=set)  #: the jobs that age alone does not remove
    with_files: set[int] = field(default_factory=set)  #: those of them that last for outputs or a checkpoint


class DueJobs(NamedTuple):
    """The jobs that have to be forgotten now, by the reason."""

    plain: list[Job]  #: too old or too many, and without results that last
    too_many: list[Job]
    too_large: list[Job]


def has_outputs(job: Job) -> bool:
    """Returns whether any task has stored files that were named with `--output`."""
    return bool(job.spec.outputs) and not job.removed and job.done.has_outputs()


def has_checkpoint(job: Job) -> bool:
    """Returns whether any task has a committed checkpoint."""
    if job.resumption is None or job.removed:
        return False
    return any(versions.newest for versions in job.resumption.checkpoints.values())


def has_results(job: Job) -> bool:
    """Returns whether a job has named outputs, a checkpoint or returned values, whatever became of its other tasks."""
    has_values = job.spec.kind == "function" and job.spec.durable and job.tally[SUCCEEDED] > 0 and not job.removed
    return has_values or has_outputs(job) or has_checkpoint(job)


def kept_jobs(state: ClusterState) -> Steps[list[Job]]:
    """Returns the jobs that have `--keep`, unless `rm` has emptied them."""
    kept: list[Job] = []
    for jobs in batches(list(state.jobs.values())):
        kept += [job for job in jobs if job.spec.keep and not job.removed]
        yield
    return kept


def with_sources(jobs: Iterable[Job]) -> Steps[set[int]]:
    """Returns the ids of these jobs, and of the jobs whose files or results they need to run again.

    The sources of those sources do not count. Otherwise a job that goes on from yesterday's checkpoint every day would
    hold all of its ancestors for ever.
    """
    found: set[int] = set()
    for job in jobs:
        found |= {job.id} | jobs_read_by(job.spec)
        yield
    return found


def kept_with_sources(state: ClusterState) -> Steps[set[int]]:
    """Returns the ids of the jobs with `--keep`, and of the jobs whose files or results these have read."""
    kept = yield from kept_jobs(state)
    return (yield from with_sources(kept))


def kept_readers(state: ClusterState) -> Steps[dict[int, list[Job]]]:
    """Returns the kept jobs, by the ids of the jobs that they have read."""
    readers: dict[int, list[Job]] = {}
    for job in (yield from kept_jobs(state)):
        for source in jobs_read_by(job.spec):
            readers.setdefault(source, []).append(job)
        yield
    return readers


def exempt_jobs(state: ClusterState) -> Steps[set[int]]:
    """Returns the ids of the jobs that must not be forgotten although they may have ended."""
    exempt = yield from kept_with_sources(state)
    exempt.update((yield from needed_jobs(state)))
    return exempt


def ended_jobs(state: ClusterState, rule: HistoryRule) -> Steps[EndedJobs]:
    """Returns the ended jobs that may be forgotten, oldest first, and which of them have results that last.

    Age counts from a job's end, so that a job that ran for weeks keeps its results as long as any other.
    """
    exempt = yield from exempt_jobs(state)
    ended = EndedJobs()
    for jobs in batches(list(state.jobs.values())):
        for job in jobs:
            if job.finished_at is None:
                continue
            ended.since[job.id] = max(job.finished_at, ended.since.get(job.id, 0.0))
            if job.id not in exempt:
                ended.jobs.append(job)
            if rule.results_last and has_results(job):
                lasting = [job.id]
                for source in filter(None, map(state.jobs.get, jobs_read_by(job.spec))):
                    if not source.removed:
                        lasting.append(source.id)
                        ended.since[source.id] = max(job.finished_at, ended.since.get(source.id, 0.0))
                ended.lasting.update(lasting)
                if has_outputs(job) or has_checkpoint(job):
                    ended.with_files.update(lasting)
        yield
    # A job may have been retried or forgotten during the pauses.
    ended.jobs = [job for job in ended.jobs if job.is_final and job.id in state.jobs]
    yield
    ended.jobs.sort(key=lambda job: ended.since[job.id])
    return ended


def old_results(ended: EndedJobs, rule: HistoryRule, now: float) -> list[Job]:
    """Returns the jobs that are past the age limit and stay only for their results, in the order of eviction."""
    before = now - rule.days * DAY_S
    return [job for job in ended.jobs if job.id in ended.lasting and ended.since[job.id] < before]


def due_jobs(ended: EndedJobs, rule: HistoryRule, now: float) -> Steps[DueJobs]:
    """Returns the ended jobs to forget now, by reason: age, too many jobs, or too many tasks in old jobs."""
    before = now - rule.days * DAY_S
    expired = [job for job in ended.jobs if ended.since[job.id] < before and job.id not in ended.lasting]
    yield
    old = old_results(ended, rule, now)
    yield
    too_large = _largest_beyond(old, MAX_OLD_TASKS)
    yield
    going = {job.id for job in (*expired, *too_large)}
    others = [job for job in ended.jobs if job.id not in going]
    yield
    excess = beyond_count(others, ended, rule.most_jobs)
    return DueJobs(
        plain=expired + [job for job in excess if job.id not in ended.lasting],
        too_many=[job for job in excess if job.id in ended.lasting],
        too_large=too_large,
    )


def beyond_count(oldest_first: list[Job], ended: EndedJobs, most: int) -> list[Job]:
    """Returns the jobs that have to go so that `most` are left. Those without results go first.

    Those with files go last, because each call of a client is a job, and one loop must not push out a lab's models.
    Half of the places belong to the newest jobs of any kind, since clients may not have fetched their values yet.
    """
    excess = len(oldest_first) - most
    if excess <= 0:
        return []
    older = oldest_first[: excess + most // 2]
    return sorted(older, key=lambda job: (job.id in ended.with_files, job.id in ended.lasting))[:excess]


def _largest_beyond(jobs: list[Job], most_tasks: int) -> list[Job]:
    """Returns the jobs to evict, largest first, so that at most `most_tasks` tasks remain.

    Evicting by age would let one huge map push out every older job, and then be evicted itself.
    """
    excess = sum(job.total for job in jobs) - most_tasks
    going = []
    for job in sorted(jobs, key=lambda job: -job.total) if excess > 0 else ():
        going.append(job)
        excess -= job.total
        if excess <= 0:
            break
    return going
