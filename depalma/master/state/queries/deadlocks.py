"""Finds nested jobs that need the memory, GPUs or resources of tasks that wait for them. [pure]

The leader does nothing about it: it cannot tell a task that waits from one that has submitted its successor and works
on. The client in the task can (`client/jobs/deadlocks.py`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from functools import cache

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import PASSING, misfit
from depalma.master.state.queue.nested_jobs import WaitingTask, lineage
from depalma.master.state.queue.resource_requests import ResourceRequest, held, needs_of_host
from depalma.model import AttemptRef


def deadlock_lines(state: ClusterState, job: Job) -> list[str]:
    """Returns a warning if the job or a descendant needs resources that its waiting ancestors hold; else no lines."""
    found = _deadlock(state, job)
    return [] if found is None else [_sentence(*found)]


def deadlock_of(state: ClusterState, job: Job) -> str:
    """Returns that warning only if it is the job itself that cannot start; else an empty text."""
    found = None if job.is_final else _deadlock(state, job)
    return _sentence(*found) if found is not None and found[0] is job else ""


def _sentence(child: Job, holder: AttemptRef) -> str:
    return (
        f"deadlock: job {child.id} ({needs_of_host(child.request)}) cannot start before task {holder[0]}.{holder[1]} "
        "or another task ends that waits for its own tasks: these keep their memory, GPUs and resources. "
        "Ask for less in the outer job, or run fewer of its tasks at once"
    )


def _deadlock(state: ClusterState, job: Job) -> tuple[Job, AttemptRef] | None:
    """Returns the job, or else a descendant, that cannot start, with the waiting ancestor that is in its way."""
    if not any(each.needs for each in job.request.variants):
        return None
    stuck = _stuck(state)
    holders = {task.job.id: task.ref for task in stuck if _request(task).needs}
    children = [child for task in stuck for child in task.children.ready.values()]
    for child in sorted(children, key=lambda child: child is not job):
        family = [each.id for each in lineage(child, state.jobs)]
        holder = next((holders[each] for each in family[1:] if each in holders), None)
        if holder is not None and job.id in family:
            return child, holder
    return None


def _stuck(state: ClusterState) -> list[WaitingTask]:
    """Returns the waiting tasks none of whose children could go on, even if all other tasks ended.

    Starts with all waiting tasks, and drops those that can go on until no more can be dropped.
    """
    stuck = state.nested.waiting(state.jobs, state.hosts)
    while len(fewer := _blocked_by_each_other(state, stuck)) < len(stuck):
        stuck = fewer
    return stuck


def _blocked_by_each_other(state: ClusterState, tasks: list[WaitingTask]) -> list[WaitingTask]:
    """Returns those of these waiting tasks whose children all depend on these same tasks to end or free resources."""
    refs: set[AttemptRef] = {task.ref for task in tasks}
    taken: dict[str, Counter[str | int]] = defaultdict(Counter)
    for task in tasks:
        taken[task.host].update(dict(held(_request(task).needs, task.job.running[task.ref[1]].gpus)))

    @cache
    def lacks_room(request: ResourceRequest) -> bool:
        """Returns whether hosts suit the request, but the waiting tasks alone leave room on none of them."""
        places = [
            (each, host)
            for each in request.variants
            for host in state.hosts.values()
            if not misfit(each, host, host.slots, PASSING)  # A host that is away may come back.
        ]
        return bool(places) and not any(host.has_room(each, taken[host.name]) for each, host in places)

    def is_blocked(job: Job) -> bool:
        """Returns whether all running tasks of a child job wait themselves, and its queued ones find no room."""
        running = ((job.id, index, attempt.number) for index, attempt in job.running.items())
        return refs.issuperset(running) and (not job.queued or lacks_room(job.request))

    return [task for task in tasks if all(is_blocked(state.jobs[job]) for job in task.children.jobs)]


def _request(task: WaitingTask) -> ResourceRequest:
    """Returns the slots and resources that a waiting parent task holds."""
    return task.job.request_of(task.job.running[task.ref[1]])
