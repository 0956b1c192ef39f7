"""Says what a job waits for beside hosts: the installation of its environment, and room in the store. [pure]"""

from __future__ import annotations

from collections import Counter

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.model.data.storage_holds import OVER_QUOTA
from depalma.model.text.amounts import counted

_NAMED_HOSTS = 3
_ADVICE = "`depalmactl usage --users` shows what can be freed"


def installing_text(state: ClusterState, job: Job) -> str:
    """Returns a sentence such as `h2 is installing 84 packages`; empty if no host is."""
    key, project = job.request.environment, job.spec.project
    if not key or not job.ready:
        return ""
    names = sorted(host.name for host in state.hosts.values() if key in host.installing and host.state == "up")
    if not names:
        return ""
    count = project.package_count if project is not None else 0
    what = "its image" if job.spec.image else {0: "its environment", 1: "1 package"}.get(count, f"{count} packages")
    if len(names) == 1:
        return f"{names[0]} is installing {what}"
    if len(names) > _NAMED_HOSTS:
        return f"{len(names)} hosts are installing {what}"
    return f"{', '.join(names[:-1])} and {names[-1]} are installing {what}"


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
