"""Which tasks wait for jobs that they have submitted. Derived from the jobs, so every leader knows it. [pure]

A task counts as waiting as long as such a job has a task that has not ended. How it waits, nobody needs to know.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef


class Children:
    """The jobs of one parent that have tasks left."""

    __slots__ = ("jobs", "on_hosts", "ready")

    def __init__(self) -> None:
        self.jobs: set[int] = set()
        self.on_hosts: set[int] = set()  #: of these, those with a task on a host
        self.ready: dict[int, Job] = {}  #: and those with a task that may start


class WaitingTask(NamedTuple):
    """A live attempt that waits for its children."""

    ref: AttemptRef
    job: Job
    host: str
    slots: float
    children: Children


class NestedJobs:
    """An index of child jobs by their parent task. A job only claims its parent, so the claim counts only while that
    attempt is live, with the same fence and user.
    """

    def __init__(self) -> None:
        self._by_parent: dict[AttemptRef, dict[tuple[int, str], Children]] = {}  #: then by fence and user

    def refresh(self, job: Job) -> None:
        """Updates the entry of a changed job among its parent's children, if it names a parent."""
        parent = job.spec.parent
        if parent is None or parent.job >= job.id:
            return
        ref, claim = (parent.job, parent.task, parent.attempt), (parent.fence, job.spec.user)
        claims = self._by_parent.setdefault(ref, {})
        children = claims.setdefault(claim, Children())
        (children.jobs.add if job.running or job.queued else children.jobs.discard)(job.id)
        (children.on_hosts.add if job.running else children.on_hosts.discard)(job.id)
        if job.ready:
            children.ready[job.id] = job
        else:
            children.ready.pop(job.id, None)
        if not children.jobs:
            del claims[claim]
            if not claims:
                del self._by_parent[ref]

    def waiting(self, jobs: Mapping[int, Job], hosts: Mapping[str, Host]) -> list[WaitingTask]:
        """Returns the live attempts that have unfinished child jobs, oldest job first."""
        found = []
        for host in hosts.values() if self._by_parent else ():
            for ref in host.attempts.keys() & self._by_parent.keys():
                job, attempt = jobs[ref[0]], host.attempts[ref]
                children = self._by_parent[ref].get((attempt.fence, job.spec.user))
                if children and not attempt.awaits_room:
                    found.append(WaitingTask(ref, job, host.name, job.request_of(attempt).slots, children))
        return sorted(found)

    def lent_slots(self, jobs: Mapping[int, Job], host: Host) -> float:
        """Returns how many slots of a host are held by tasks that wait for their children, and so can be lent."""
        return sum(task.slots for task in self.waiting(jobs, {host.name: host}))


def lineage(job: Job, jobs: Mapping[int, Job]) -> Iterator[Job]:
    """Yields a job, the job of its parent, and so on."""
    while True:
        yield job
        parent = job.spec.parent
        above = jobs.get(parent.job) if parent is not None else None
        if above is None or above.id >= job.id or above.spec.user != job.spec.user:
            return
        job = above
