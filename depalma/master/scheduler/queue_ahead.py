"""Estimates what comes before a job in the queue, and how long it takes. [pure]

Only for forecasts (`forecast.py`): of many jobs alike the first ones are taken as typical of all.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from math import ceil, inf
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queue.ready_jobs import JobQueue, PriorityLevel, UserQueues
from depalma.master.state.queue.user_shares import DEFAULT_WEIGHT
from depalma.model import MAX_TASKS

#: A job's run time is estimated from so many of its latest tasks.
_LATEST = 20
#: Jobs of a queue that are looked at: all of those of a short queue, one of each queue when there are very many.
_OF_A_QUEUE = 20
_MANY_QUEUES = 500
_TYPICAL_JOBS = 200
#: The remaining time of a running task is at least this fraction of its job's mean.
_LEAST_LEFT = 0.1
#: A job, and how many of its tasks come first. The number is an estimate, and may be fractional.
Before = tuple[Job, float]


class QueuedWork(NamedTuple):
    """Waiting tasks of one job that come first."""

    job: Job
    tasks: float
    seconds: float  #: a task


class LimitedWork:
    """Jobs that also wait for a limit of their own: they take no more than it allows, but for longer."""

    def __init__(self, bound: int) -> None:
        self.bound = bound
        self.work: list[QueuedWork] = []

    def until(self, now: float, ends: Iterable[float]) -> float:
        """Estimates when the group's last task ends. `ends` are the expected ends of its running tasks."""
        left_s = sum(end - now for end in ends) + sum(each.tasks * each.seconds for each in self.work)
        return now + left_s / self.bound


class TaskDurations:
    """How long tasks of jobs take: as measured, else as the log has it, else their time limit, and never longer.

    `limits_s` has time limits that are tried in place of those of the jobs, by their ids.
    """

    def __init__(self, measured_s: Mapping[int, float], limits_s: Mapping[int, float] = {}) -> None:
        self._limits_s = limits_s
        self._known_s: dict[int, float | None] = dict(measured_s)

    def of(self, job: Job) -> float:
        """Returns the expected seconds of one task of the job; inf if nothing is known."""
        if job.spec.pilots_of:  # Only its program knows how many calls are still to come.
            return inf
        if job.id not in self._known_s:
            self._known_s[job.id] = job.done.lately_s(_LATEST) or None
        known = self._known_s[job.id]
        return min(inf if known is None else known, self._limits_s.get(job.id, job.spec.timeout_s) or inf)

    def end(self, job: Job, began_at: float, now: float) -> float:
        """Returns when a task that began then ends; inf if nothing is known."""
        mean_s = self.of(job)
        return now + max(mean_s - (now - began_at), _LEAST_LEFT * mean_s)


def before(state: ClusterState, job: Job, durations: TaskDurations, now: float) -> Iterator[Before]:
    """Yields the queued jobs that precede `job`, each with the number of its tasks that do.

    These are all jobs of higher priority, the user's own earlier jobs, and as many tasks of other users as fair share
    gives them first.
    """
    number = sum(
        len(user_queues.heads) for level in state.ready.levels.values() for user_queues in level.queues_by_user.values()
    )
    most = _OF_A_QUEUE if number <= _MANY_QUEUES else 1
    for priority in state.ready.priorities():
        if priority < job.spec.priority:
            return
        level = state.ready.levels[priority]
        if priority > job.spec.priority:
            for user_queues in level.queues_by_user.values():
                yield from _waiting(state, user_queues, most, inf)
        else:
            yield from _shared(state, level, job, durations, most, now)


def typical(waiting: list[Before]) -> list[Before]:
    """Bounds the cost of a forecast: shortens a long list by counting each run of jobs as tasks of its largest job."""
    if len(waiting) <= _MANY_QUEUES:
        return waiting
    size = ceil(len(waiting) / _TYPICAL_JOBS)
    groups = (waiting[start : start + size] for start in range(0, len(waiting), size))
    return [(max(group, key=lambda each: each[1])[0], sum(tasks for _, tasks in group)) for group in groups]


def bounds(state: ClusterState, job: Job) -> Iterator[tuple[tuple[str, str], int]]:
    """Yields the limits that the job is under, and how many tasks each lets be on hosts at once."""
    yield ("user", job.spec.user), state.limits.bound_of_user(job.spec.user)
    for gate in state.limits.gates(job):
        yield gate[:2], state.limits.bound(gate)


def held_apart(state: ClusterState, work: list[QueuedWork]) -> tuple[list[QueuedWork], list[LimitedWork]]:
    """Splits queued work into what takes any free slot, and groups that are held back, by their tightest limit."""
    wanted: dict[tuple[str, str], int] = {}  #: limit → tasks that would run under it
    for each in work:
        for key, bound in bounds(state, each.job):
            if bound < MAX_TASKS:
                wanted[key] = wanted.get(key, 0) + _own_most(each)
    free: list[QueuedWork] = []
    held: dict[tuple[str, str], LimitedWork] = {}
    for each in work:
        job = each.job
        tight = [(bound, key) for key, bound in bounds(state, job) if wanted.get(key, 0) > bound]
        if job.spec.max_running and not tight and _own_most(each) < each.tasks + len(job.running):
            tight = [(job.spec.max_running, ("job", str(job.id)))]
        if not tight:
            free.append(each)
        elif min(tight)[0] > 0:
            held.setdefault(min(tight)[1], LimitedWork(min(tight)[0])).work.append(each)
    return free, list(held.values())


def _own_most(work: QueuedWork) -> int:
    """Returns how many tasks of the job would run at once if only its own `max_running` limited it."""
    return min(work.job.spec.max_running or MAX_TASKS, ceil(work.tasks) + len(work.job.running))


def _waiting(state: ClusterState, user_queues: UserQueues, most: int, below: float) -> Iterator[Before]:
    """Yields a user's ready jobs with ids under `below`, each with its number of startable tasks.

    Only `most` jobs of each queue are read. Their numbers are scaled up to stand for the whole queue.
    """
    for _, queue in user_queues.heads:
        if no_host_cause(state, queue.job_class.request):
            continue  # jobs that can never start delay nobody
        looked = [state.jobs[each] for each in islice(queue.jobs, most) if each < below]
        for each in looked:
            if each.queued > each.blocked:
                yield each, (each.queued - each.blocked) * _number(queue, below) / len(looked)


def _number(queue: JobQueue, below: float) -> int:
    """Returns how many jobs of the queue have an id under `below`."""
    return len(queue.jobs) if below == inf else queue.jobs.rank(int(below))


def _shared(
    state: ClusterState, level: PriorityLevel, job: Job, durations: TaskDurations, most: int, now: float
) -> Iterator[Before]:
    """Yields the work of the job's own priority that precedes it: the user's earlier jobs, and other users' shares."""
    shares = state.shares
    usage = shares.by_user.get(job.spec.user)
    key, weight = (shares.key_at(usage, now), usage.weight) if usage is not None else (0.0, DEFAULT_WEIGHT)
    own = level.queues_by_user.get(usage.number) if usage is not None else None
    for each, tasks in _waiting(state, own, most, job.id) if own is not None else ():
        key += _cost_s(each, tasks, durations) * shares.factor(now) / weight
        yield each, tasks
    for user_queues in level.queues_by_user.values():
        if user_queues is not own:
            behind_s = (key - shares.key_at(user_queues.usage, now)) * user_queues.usage.weight / shares.factor(now)
            yield from _until_even(_waiting(state, user_queues, most, inf), behind_s, durations)


def _until_even(waiting: Iterable[Before], behind_s: float, durations: TaskDurations) -> Iterator[Before]:
    """Yields another user's waiting tasks until they add up to `behind_s` slot seconds, which evens the shares."""
    for each, tasks in waiting:
        if behind_s <= 0:
            return
        cost_s = _cost_s(each, tasks, durations)
        yield each, tasks if cost_s <= behind_s or cost_s == inf else tasks * behind_s / cost_s
        behind_s -= cost_s


def _cost_s(job: Job, tasks: float, durations: TaskDurations) -> float:
    """Returns the slot seconds that so many tasks of the job are expected to add to their user's usage."""
    return tasks * job.request.slots * durations.of(job)
