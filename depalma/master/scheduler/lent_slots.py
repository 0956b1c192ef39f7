"""Who gets the slots of tasks that wait for their own tasks (`state/queue/nested_jobs.py`). [pure]

A waiting task with no child on a host is *stalled*. Before anything else is placed, each gets one child started, and
for that no waiting task counts anywhere. So the deepest task can always go on, and a slot passes from parent to child
instead of to the next parent, which would be one more process that waits.

For all other work, tasks that stay stalled free only as many slots as their host has: else a thousand parents whose
children cannot start yet would all be started.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from depalma.master.scheduler.candidates import HostOffer
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.concurrency_limits import EVERYBODY
from depalma.master.state.queue.nested_jobs import WaitingTask
from depalma.master.state.queue.quotas import holders_of


def waiting_tasks(state: ClusterState, offers: Mapping[str, HostOffer]) -> list[WaitingTask]:
    """Returns the running tasks that wait for their child jobs, on hosts whose agents can lend out their slots."""
    waiting = state.nested.waiting(state.jobs, state.hosts)
    return [task for task in waiting if task.host in offers]


def slots_by_host(tasks: Iterable[WaitingTask]) -> dict[str, float]:
    """Returns how many slots these tasks have on each host."""
    slots: dict[str, float] = {}
    for task in tasks:
        slots[task.host] = slots.get(task.host, 0) + task.slots
    return slots


def keeping_slots(stalled: Iterable[WaitingTask], offers: Mapping[str, HostOffer]) -> list[WaitingTask]:
    """Returns those of the `stalled` parents, which have no child on a host, whose slots do not count as free.

    A host lends at most as many slots as it has. Otherwise any number of parents would start there, only to wait.
    """
    freed: dict[str, float] = {}
    keeping = []
    for task in stalled:
        freed[task.host] = freed.get(task.host, 0) + task.slots
        if freed[task.host] > offers[task.host].slots:
            keeping.append(task)
    return keeping


def is_limited(state: ClusterState, job: Job) -> bool:
    """Returns whether a limit or a quota counts the tasks of a job."""
    users = state.limits.users
    if job.spec.user in users or EVERYBODY in users or state.limits.gates(job):
        return True
    return bool(state.quotas) and any(map(state.quotas.of, holders_of(job)))
