"""Gangs: tasks that start all at once, or not at all. [pure]

A gang is so many consecutive tasks of a job; which one a task is in follows from its position. From its start until no
member is on a host any more there is a `GangRun`. A member that succeeds leaves the others alone. When one ends
otherwise the rest is of no use: the leader tells it to end (`GangRun.ending`). If that member would be tried again, the
whole gang is, members that had succeeded included, as soon as the last of them has left its host; that uses up one
retry, of the kind of the first bad end. Otherwise the rest ends as cancelled. `handlers/finishing.py` does all that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from depalma.master.state.jobs import Job
from depalma.master.state.task_states import BLOCKED, FAILURES, QUEUED, WORDS
from depalma.model.api.quotes import NO_QUOTES, Quotes

_IS_FAILURE = bytes(code in FAILURES for code in range(256))


def gang_of(job: Job, index: int) -> int:
    """Returns the number of the gang that the task of a job of gangs is in."""
    return (index - job.first) // job.request.gang


def members(job: Job, number: int) -> range:
    """Returns the positions of a gang's members."""
    size = job.request.gang
    return range(number * size, (number + 1) * size)


def positions_with(job: Job, index: int) -> range:
    """Returns the positions of the tasks that start together with a task: its gang, or else the task alone."""
    position = index - job.first
    return members(job, gang_of(job, index)) if job.request.gang else range(position, position + 1)


def checkpoint_owner(job: Job, index: int) -> int:
    """Returns the task that has the versions from which a task resumes: rank 0 in a job over several hosts."""
    return index - (index - job.first) % job.spec.hosts if job.spec.hosts else index


def committing_members(job: Job, index: int) -> list[int]:
    """Returns the tasks that must all commit before a checkpoint of this task counts.

    These are the members of its gang, or only rank 0 in a job over several hosts, or the task alone.
    """
    if not job.request.gang or job.spec.hosts:
        return [checkpoint_owner(job, index)]
    return [job.first + position for position in members(job, gang_of(job, index))]


def failed_members(job: Job) -> Iterator[int]:
    """Yields the positions of all members of gangs of which one failed and none is on a host any more."""
    has_failed = job.states.translate(_IS_FAILURE)
    position = has_failed.find(True)
    while position >= 0:
        number = position // job.request.gang
        positions = members(job, number)
        if number not in job.gangs:
            yield from positions
        position = has_failed.find(True, positions.stop)


def rest_of_gangs(job: Job) -> list[int]:
    """Returns the indices of the tasks on hosts that must end because another member of their gang has."""
    ending = (number for number, run in job.gangs.items() if run.ending)
    return [index for number in ending for index in _indices(job, number) if index in job.running]


def gang_line(job: Job, index: int) -> str:
    """Returns the place of a task that is on a host in its gang, in words; empty if it is in none."""
    run = job.gangs.get(gang_of(job, index)) if job.request.gang else None
    if run is None:
        return ""
    rank = (index - job.first) % job.request.gang
    if job.spec.hosts:
        return f"rank {rank} of {job.spec.hosts}, one on each host: {', '.join(run.hosts)}"
    hosts = [f"{host} {run.hosts.count(host)}" for host in dict.fromkeys(run.hosts)]
    return f"rank {rank} of a gang of {job.request.gang}: {', '.join(hosts)}"


def ending_line(job: Job, quotes: Quotes = NO_QUOTES) -> str:
    """Returns a line that says why a gang waits to run again; empty if none of the job's gangs does."""
    run = next((run for run in job.gangs.values() if run.again), None)
    return f"runs again when the rest of its gang has ended: {quotes.of_job(run.ending)}" if run is not None else ""


def check_gangs(job: Job, must: Callable[[bool, str], None]) -> None:
    """Checks that all members of a gang wait, or none; and that runs are of those that are on hosts."""
    size = job.request.gang
    if not size:
        must(not job.gangs, f"job {job.id}: has no gangs, and runs of some")
        return
    for number in range(job.total // size):
        states = [job.states[position] for position in members(job, number)]
        name, run = f"gang {number} of job {job.id}", job.gangs.get(number)
        must(states.count(QUEUED) in (0, size), f"{name}: some of its members wait: {[WORDS[code] for code in states]}")
        live = [job.running[index] for index in _indices(job, number) if index in job.running]
        must(len(live) == (run.live if run else 0), f"{name}: {len(live)} live, {run}")
        must(len({attempt.fence for attempt in live}) < 2, f"{name}: its members were not assigned together")
        must(run is None or len(run.hosts) == size, f"{name}: {run}")
        must(run is None or len(set(run.hosts)) >= job.spec.hosts, f"{name}: members share a host: {run}")
        waiting = states.count(BLOCKED)
        if run is not None:
            must(not waiting or run.again, f"{name}: {waiting} members wait for the end of it")
        else:
            late = sum(position in job.delayed for position in members(job, number))
            must(waiting == late and waiting in (0, size), f"{name}: {waiting} members wait, {late} for a time")


def _indices(job: Job, number: int) -> range:
    """Returns the task indices of a gang's members, whereas `members` returns their positions."""
    span = members(job, number)
    return range(job.first + span.start, job.first + span.stop)
