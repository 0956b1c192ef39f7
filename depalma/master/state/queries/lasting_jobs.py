"""Decides which ended jobs stay in the state, and which of them go first when room is needed (ADR 0064). [pure]"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import repeat
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.fair_losses import fair_losses
from depalma.master.state.queue.sources import needed_jobs
from depalma.master.state.steps import BATCH, Steps, batches
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.jobs import jobs_read_by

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
    """The ended jobs that may be forgotten: neither kept, nor behind a kept job, nor read by an unfinished one."""

    jobs: list[Job] = field(default_factory=list)  #: the oldest first
    #: By job, the time from which its age counts: its end, or that of the last job with results that has read it.
    since: dict[int, float] = field(default_factory=dict)
    kept_by: dict[int, Job] = field(default_factory=dict)  #: by job, a kept job that holds it
    lasting: set[int] = field(default_factory=set)  #: the jobs that age alone does not remove
    with_files: set[int] = field(default_factory=set)  #: those of them that last for outputs or a checkpoint


class DueJobs(NamedTuple):
    """The jobs that have to be forgotten now, by the reason."""

    plain: list[Job]  #: too old or too many, and without results that last
    too_many: list[Job]
    too_large: list[Job]


class UnstoredFiles(NamedTuple):
    """The files that an ended task has left, and that only its host has."""

    task: int
    attempt: int
    host: str
    size_bytes: int
    is_beyond_keeping: bool  #: the host has said that some are gone


def is_kept(job: Job) -> bool:
    """Returns whether a job has `--keep`, and `rm` has not emptied it."""
    return job.spec.keep and not job.removed


def stores_left_files(job: Job) -> bool:
    """Returns whether all files that a job's tasks leave are its outputs: it is kept, and names none."""
    return is_kept(job) and not job.spec.outputs


def unstored_files(job: Job, start: int, stop: int) -> Iterator[UnstoredFiles]:
    """Yields what has to be stored if a job without named outputs is kept, for some rows of its completions."""
    for index, outcome, _, _ in job.done.attempts(start, stop) if job.done.has_directories else ():
        left = outcome.directory
        if outcome.outputs is None and left is not None and (left.names or left.files_bytes):  # not empty directories
            yield UnstoredFiles(index, outcome.attempt, outcome.host, left.files_bytes, left.is_beyond_keeping)


def all_unstored_files(job: Job) -> Steps[list[UnstoredFiles]]:
    """Returns `unstored_files` of all tasks; nothing if the job names its outputs."""
    found: list[UnstoredFiles] = []
    for start in range(0, 0 if job.spec.outputs or job.removed else job.done.rows, BATCH):
        found += unstored_files(job, start, start + BATCH)
        yield
    return found


def has_outputs(job: Job) -> bool:
    """Returns whether any task has stored files, because they were named with `--output` or the job was kept."""
    return not job.removed and job.done.has_outputs


def has_checkpoint(job: Job) -> bool:
    """Returns whether any task has a committed checkpoint."""
    if job.resumption is None or job.removed:
        return False
    return any(versions.newest for versions in job.resumption.checkpoints.values())


def has_results(job: Job) -> bool:
    """Returns whether a job has named outputs, a checkpoint or returned values, whatever became of its other tasks."""
    has_values = job.spec.kind == "function" and not job.spec.pilots_of and job.tally[SUCCEEDED] > 0
    return (has_values and not job.removed) or has_outputs(job) or has_checkpoint(job)


def kept_jobs(state: ClusterState) -> Steps[list[Job]]:
    """Returns the jobs that have `--keep`, unless `rm` has emptied them."""
    kept: list[Job] = []
    for jobs in batches(list(state.jobs.values())):
        kept += [job for job in jobs if is_kept(job)]
        yield
    return kept


def held_by(jobs: Mapping[int, Job], holders: Iterable[Job]) -> Steps[dict[int, Job]]:
    """Returns by id these jobs, the jobs whose files or results they took, the sources of those, and so on.

    The search does not pass through another user's job, whose sources the holder's user may never have been let read.
    Each job has the nearest of the `holders`, and one of its own user if there is any.
    """
    found = {job.id: job for job in holders}
    unread, passed = deque(found), set(found)
    while unread:
        if job := jobs.get(unread.popleft()):
            for source in sorted(one for one in jobs_read_by(job.spec) if one not in passed):
                if source in jobs and jobs[source].spec.user == job.spec.user:
                    found[source] = found[job.id]
                    passed.add(source)
                    unread.append(source)
                found.setdefault(source, found[job.id])
        yield
    return found


def holder_text(holder: Job, held: Job) -> str:
    """Names a job that needs another, with its user if that differs."""
    return f"job {holder.id}" + f" of {holder.spec.user or 'no user'}" * (holder.spec.user != held.spec.user)


def kept_with_sources(state: ClusterState) -> Steps[set[int]]:
    """Returns the ids of the jobs with `--keep`, and of the jobs that they hold."""
    kept = yield from kept_jobs(state)
    if state.replays_before(8):  # Old rule: a kept job holds the jobs that it has read, but not their sources.
        return {job.id for job in kept}.union(*(jobs_read_by(job.spec) for job in kept))
    return set((yield from held_by(state.jobs, kept)))


def kept_readers(state: ClusterState, without: Collection[int] = ()) -> Steps[dict[int, list[Job]]]:
    """Returns by the id of each job that is held the kept jobs that hold it. Of those with equal quotas, it has one."""
    alike: dict[object, list[Job]] = {}
    for job in (yield from kept_jobs(state)):
        if job.id not in without:
            alike.setdefault((job.spec.user, job.spec.tags, job.spec.group), []).append(job)
    readers: dict[int, list[Job]] = {}
    for kept in alike.values():
        for source, holder in (yield from held_by(state.jobs, kept)).items():
            readers.setdefault(source, []).append(holder)
    return readers


def exempt_jobs(state: ClusterState) -> Steps[set[int]]:
    """Returns the ids of the jobs that must not be forgotten although they may have ended."""
    exempt = yield from kept_with_sources(state)
    exempt.update((yield from needed_jobs(state)))
    return exempt


def ended_jobs(state: ClusterState, rule: HistoryRule) -> Steps[EndedJobs]:
    """Returns the ended jobs that may be forgotten, oldest first, and which of them have results that last."""
    needed = yield from needed_jobs(state)
    return (yield from ended_among(state.jobs, rule, needed))


def ended_among(jobs: Mapping[int, Job], rule: HistoryRule, needed: Collection[int] = ()) -> Steps[EndedJobs]:
    """Returns `ended_jobs` of some jobs. It is right for each job whose descendants are among them.

    Age counts from a job's end, so that a job that ran for weeks keeps its results as long as any other.
    """
    ended, kept = EndedJobs(), []
    for batch in batches(list(jobs.values())):
        for job in batch:
            if is_kept(job):
                kept.append(job)
            if job.finished_at is None:
                continue
            ended.since[job.id] = max(job.finished_at, ended.since.get(job.id, 0.0))
            if job.id not in needed:
                ended.jobs.append(job)
            if rule.results_last and has_results(job):
                # Without `--keep` only its own sources stay with it, or a daily chain would hold all its ancestors.
                lasting = [job.id]
                for source in filter(None, map(jobs.get, jobs_read_by(job.spec))):
                    if not source.removed:
                        lasting.append(source.id)
                        ended.since[source.id] = max(job.finished_at, ended.since.get(source.id, 0.0))
                ended.lasting.update(lasting)
                if has_outputs(job) or has_checkpoint(job):
                    ended.with_files.update(lasting)
        yield
    ended.kept_by = yield from held_by(jobs, kept)
    # A job may have been retried or forgotten during the pauses.
    ended.jobs = [job for job in ended.jobs if job.is_final and job.id in jobs and job.id not in ended.kept_by]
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
    """Returns the jobs that have to go so that `most` are left. The user who has the most loses first.

    Of a user's jobs, those without results go first. Those with files go last, because each call of a client is a job,
    and one loop must not push out the user's models. Half of the places that a user is left with belong to their newest
    jobs of any kind, since clients may not have fetched their values yet.
    """
    if len(oldest_first) <= most:
        return []
    by_user = _by_user(oldest_first)
    held = {user: len(jobs) for user, jobs in by_user.items()}
    going: list[Job] = []
    for user, lost in Counter(fair_losses(held, lambda user: repeat((user, 1)), len(oldest_first) - most)).items():
        older = by_user[user][: lost + (held[user] - lost) // 2]
        going += sorted(older, key=lambda job: (job.id in ended.with_files, job.id in ended.lasting))[:lost]
    return going


def _largest_beyond(jobs: list[Job], most_tasks: int) -> list[Job]:
    """Returns the jobs to evict so that at most `most_tasks` tasks remain: the largest of the user who has the most.

    Evicting by age would let one huge map push out every older job, and then be evicted itself.
    """
    by_user = _by_user(jobs)
    held = {user: sum(job.total for job in own) for user, own in by_user.items()}

    def largest_first(user: str) -> Iterator[tuple[Job, int]]:
        return ((job, job.total) for job in sorted(by_user[user], key=lambda job: -job.total))

    return list(fair_losses(held, largest_first, sum(held.values()) - most_tasks))


def _by_user(jobs: list[Job]) -> dict[str, list[Job]]:
    by_user: dict[str, list[Job]] = {}
    for job in jobs:
        by_user.setdefault(job.spec.user, []).append(job)
    return by_user
