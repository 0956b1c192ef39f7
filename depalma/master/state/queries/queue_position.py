"""Says what comes before a job in the queue, and which limits hold it back. [pure]"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from heapq import merge
from itertools import islice, takewhile
from math import inf
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queue.concurrency_limits import EVERYBODY
from depalma.master.state.queue.quotas import SLOTS, Holder, amount, holders_of, in_units, in_words
from depalma.master.state.queue.ready_jobs import JobClass, UserQueues
from depalma.master.state.queue.resource_requests import figure_of
from depalma.model.text.amounts import counted

#: Users that are named one by one.
_MAX_USERS = 10


class ReachedLimit(NamedTuple):
    """A limit or a quota that keeps a job's next task from starting."""

    holder: Holder
    text: str
    resource: str = SLOTS


def queues_in_turn(state: ClusterState) -> Iterator[UserQueues]:
    """Yields the queues by priority, and within one by how little of their shares the users have had."""
    for priority in state.ready.priorities():
        users = state.ready.levels[priority].queues_by_user.values()
        yield from sorted(users, key=lambda each: (each.usage.key, each.usage.number))


def _competition_of(state: ClusterState, job: Job) -> Callable[[JobClass], bool]:
    """Returns a test of whether the jobs of a class could take a host from this one."""
    index = state.host_index
    index.begin(state.hosts)
    own_hosts = index.of(JobClass(job.spec.priority, job.request, ()), state.hosts)

    @cache
    def competes(job_class: JobClass) -> bool:
        """Returns whether a job class can start at all and shares a host with the job; if that fits no host, all do."""
        shares_hosts = not own_hosts or bool(own_hosts & index.of(job_class, state.hosts))
        return shares_hosts and not no_host_cause(state, job_class.request)

    return competes


def jobs_ahead(state: ClusterState, job: Job, tried: Job, most: int) -> tuple[int, list[int]]:
    """Returns how many competing jobs precede `job`, and the ids of the first `most` of them.

    The priority and the request are those of `tried`, which may be a changed copy of the job.
    """
    usage = state.shares.by_user.get(job.spec.user)
    own_share = (usage.key, usage.number) if usage is not None else (0.0, inf)
    own_turn = (-tried.spec.priority, *own_share)
    competes = _competition_of(state, tried)
    total = 0
    first: list[int] = []
    for user_queues in queues_in_turn(state):
        turn = (-user_queues.level.priority, user_queues.usage.key, user_queues.usage.number)
        if turn > own_turn:
            break
        below = job.id if turn == own_turn else state.next_job
        queues = [queue for _, queue in user_queues.heads if competes(queue.job_class)]
        total += sum(queue.jobs.rank(below) for queue in queues)
        if turn < own_turn and job.queue in queues:
            total -= 1  # with a lower priority it is not behind itself
        ids = takewhile(below.__gt__, merge(*(queue.jobs for queue in queues)))
        first += islice((other for other in ids if other != job.id), most - len(first))
    return total, first


def position_lines(state: ClusterState, job: Job) -> list[str]:
    """Returns lines that say how many competing jobs precede a ready job, and which users come first by fair share."""
    usage, competes = state.shares.usage(job.spec.user), _competition_of(state, job)
    higher = older = 0
    rivals = []
    for user_queues in queues_in_turn(state):
        if user_queues.level.priority < job.spec.priority:
            break
        queues = [queue for _, queue in user_queues.heads if competes(queue.job_class)]
        if user_queues.level.priority > job.spec.priority:
            higher += sum(len(queue.jobs) for queue in queues)
        elif user_queues.usage is usage:
            older += sum(queue.jobs.rank(job.id) for queue in queues)
        elif queues and (user_queues.usage.key, user_queues.usage.number) < (usage.key, usage.number):
            rivals.append(user_queues.usage.name)
    kinds = (("of higher priority", higher), ("of the same user", older))
    before = ", ".join(f"{count} {kind}" for kind, count in kinds if count)
    if before:
        lines = [f"jobs with queued tasks before it: {higher + older} ({before})"]
    else:
        lines = [f"first in the queue of {job.spec.user or 'its user'}" if rivals else "first in the queue"]
    if rivals:
        names = ", ".join(rivals[:_MAX_USERS]) + (f", … {len(rivals)} in all" if len(rivals) > _MAX_USERS else "")
        lines.append(f"users who have used less of their share, and come first: {names}")
    return lines


def reached_limits(state: ClusterState, job: Job) -> Iterator[ReachedLimit]:
    """Yields the limits and quotas that keep the job's next task from starting now."""
    limits = state.limits
    usage = state.shares.by_user.get(job.spec.user)
    least = job.request.gang or 1
    if usage is not None and limits.room_of_user(usage) < least:
        whose = f"user {usage.name}" if usage.name in limits.users else f"each user ({EVERYBODY})"
        yield ReachedLimit(("user", usage.name), limit_text(job, whose, limits.bound_of_user(usage.name), usage.tasks))
    for gate in limits.gates(job):
        if limits.room(gate) < least:
            kind, name, _ = gate
            running = limits.tasks.get((kind, name), 0)
            yield ReachedLimit((kind, name), limit_text(job, f"{kind} {name}", limits.bound(gate), running))
    for holder in holders_of(job) if state.quotas else ():
        for name, most in state.quotas.of(holder).items():
            need = min(amount(state.quotas.at_most(each), name) for each in job.request.variants) * least
            used = state.quotas.used.get(holder, {}).get(name, 0)
            if need and used + need > in_units(name, most):
                quota = f"the quota of {' '.join(holder)} is {in_words(name, in_units(name, most))}"
                who = f"a gang of {least}" if least > 1 else "a task"
                text = f"{quota}, with {figure_of(name, used)} in use, and {who} needs {figure_of(name, need)}"
                yield ReachedLimit(holder, text, name)


def limit_text(job: Job, whose: str, most: int, running: int) -> str:
    """Returns the sentence for a limit on the number of running tasks."""
    are_running = "1 is running" if running == 1 else f"{running} are running"
    text = f"the limit of {whose} is {counted(most, 'task')} at once, and {are_running}"
    return f"{text}; a gang of {job.request.gang} starts at once" if job.request.gang > 1 else text
