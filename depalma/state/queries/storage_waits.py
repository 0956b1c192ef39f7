"""Says who waits for room in the store, and why the tasks of a job do not start until data is removed. [pure]"""

from __future__ import annotations

from collections import Counter

from depalma.model.amounts import counted
from depalma.model.storage_holds import OVER_QUOTA
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job

_ADVICE = "`depalmactl usage --users` shows what can be freed"


def awaiting_room_by_user(state: ClusterState) -> Counter[str]:
    """Returns how many ended tasks of each user wait for room."""
    tasks: Counter[str] = Counter()
    for host in state.hosts.values():
        for job, count in host.awaiting_room.items():
            tasks[state.jobs[job].spec.user] += count
    return tasks


def storage_reason(job: Job) -> str:
    """Returns the rest of a sentence about a job that waits for storage; empty if it does not."""
    if job.awaiting_room:
        further = ", and starts no further task until then" if job.queued else ""
        return f"waits for room in the store for {counted(job.awaiting_room, 'ended task')}{further}; {_ADVICE}"
    hold = job.storage_hold
    if hold is None or job.resumes_despite_hold:
        return ""
    if hold.cause == OVER_QUOTA:
        return f"waits because {hold.kind} {hold.name} stores more than the quota allows; {_ADVICE}"
    return f"waits because the store has no room for the results of other tasks of {hold.kind} {hold.name}; {_ADVICE}"
