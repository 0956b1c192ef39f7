"""Plans where the environments of waiting jobs are installed. [pure]

Tasks go only to hosts that have their environment. The rules for installing it:

1. One host tries first, and later one of each further platform. The others get its files, and download nothing.
2. While tasks still wait, as many hosts with room follow as these tasks need.
3. Hosts without room follow one at a time. Otherwise later jobs would take their slots as these become free.
4. A job fails when no host that suits it is left to try.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import can_install, misfit, suits, tasks_beside
from depalma.master.state.queue.label_constraints import broken
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.queue.ready_jobs import JobQueue
from depalma.model.software.environments import FailureKind, Platform, user_of

#: Installations of one user that run on a host at once.
MAX_INSTALLATIONS = 3
#: Jobs of a queue whose tasks are counted. If more wait, the next plan goes on with further hosts.
_COUNTED_JOBS = 500


class Failure(NamedTuple):
    """How an installation has failed on a host."""

    host: str
    platform: Platform
    kind: FailureKind
    error: str


class Installer(NamedTuple):
    """A connected, healthy host."""

    platform: Platform
    installing: set[str]  #: environments that were ordered, until the state records them as installed


@dataclass
class InstallationPlan:
    """What is to be done for the jobs of one queue."""

    hosts: list[str] = field(default_factory=list)  #: these are to install the environment
    failure: Failure | None = None  #: the jobs fail with this


def queues_with_environments(state: ClusterState) -> Iterator[JobQueue]:
    """Yields the queues of ready jobs that need an environment, the highest priority first."""
    for priority in state.ready.priorities():
        for job_class in state.ready.levels[priority].classes.values():
            if job_class.request.environment:
                yield from job_class.queues.values()


class InstallationPlanner:
    """Plans for the jobs of one queue. `failures` are those of their environment, by host."""

    def __init__(
        self, state: ClusterState, queue: JobQueue, installers: Mapping[str, Installer], failures: Mapping[str, Failure]
    ) -> None:
        self._state = state
        self._queue = queue
        self._request = queue.job_class.request
        self._key = self._request.environment
        self._installers = installers
        self._failures = failures
        self._hosts = [state.hosts[name] for name in installers if can_install(self._request, state.hosts[name])]
        # The installation of a host whose owner has returned may stand still for days, so nobody waits for it.
        self._installing = {
            host for host in self._hosts if host.takes_work and self._key in installers[host.name].installing
        }
        #: platforms on which some host has installed the environment
        self._proven = self._platforms(host for host in self._hosts if self._key in host.environments)
        #: platforms on which its lock file has failed, so that no other host of them need try
        self._hopeless = {each.platform for each in failures.values() if each.kind == "lock"} - self._proven

    def plan(self, *, has_waited: bool) -> InstallationPlan:
        """Returns which hosts are to install the queue's environment next, or the failure that ends its jobs.

        `has_waited` says that the hosts that have the environment have had their chance to take the tasks.
        """
        fitting = [host for host in self._hosts if self._fits(host)]
        if not has_waited and any(self._key in host.environments for host in fitting):
            return InstallationPlan()
        if self._installing and not self._proven:
            return InstallationPlan()
        if self._failures and self._has_failed_everywhere():
            return self._last_resort()
        return InstallationPlan(self._next_hosts(fitting))

    def _next_hosts(self, fitting: list[Host]) -> list[str]:
        """Chooses enough hosts for the waiting tasks, but only one of each platform that has not succeeded yet."""
        installing = self._installing.intersection(fitting)
        unserved = self._waiting_tasks() - sum(map(self._room, installing))
        on_trial = self._platforms(self._installing) - self._proven
        chosen: list[str] = []
        for host in sorted(filter(self._may_install, fitting), key=self._rank):
            platform, room = self._installers[host.name].platform, self._room(host)
            if unserved <= 0 or (chosen and not self._proven) or (not room and (chosen or installing)):
                break
            if platform in on_trial:
                continue
            if platform not in self._proven:
                on_trial.add(platform)
            chosen.append(host.name)
            unserved -= room
        return chosen

    def _has_failed_everywhere(self) -> bool:
        """Returns whether failed installations have ruled out so many hosts that no task or gang can run.

        A host that its owner uses still counts, since it is worth waiting for.
        """
        request = self._request
        present = [host for host in self._state.hosts.values() if host.state == "up" and host.drain is None]
        suitable = [host for host in present if suits(request, host) and can_install(request, host)]
        left = [host for host in suitable if not self._is_barred(host)]
        if len(left) == len(suitable):
            return False
        if request.gang:
            return sum(tasks_beside(request, host, host.slots, 0, {}) for host in left) < request.gang
        return not left

    def _last_resort(self) -> InstallationPlan:
        """Lets a host that cannot run the tasks download the files for hosts without a network, or else
        fails the jobs."""
        failures = list(self._failures.values())
        offline = {each.platform for each in failures if each.kind == "network"} - self._proven
        if offline & self._platforms(self._installing):
            return InstallationPlan()
        for host in self._hosts:
            if host.takes_work and self._installers[host.name].platform in offline and self._may_install(host):
                return InstallationPlan([host.name])
        return InstallationPlan(failure=next((each for each in failures if each.kind == "lock"), failures[0]))

    def _is_barred(self, host: Host) -> bool:
        """Returns whether a failed installation, on this host or of the lock file on its platform, rules the host out.

        A network failure is forgiven once another host of the platform has the files to pass on.
        """
        if self._key in host.environments or host in self._installing:
            return False
        failure = self._failures.get(host.name)
        if failure is not None:
            return not (failure.kind == "network" and failure.platform in self._proven)
        return host.name in self._installers and self._installers[host.name].platform in self._hopeless

    def _may_install(self, host: Host) -> bool:
        """Returns whether the host lacks the environment, is not ruled out, and may begin an installation."""
        installing = self._installers[host.name].installing
        if self._key in host.environments or self._key in installing or self._is_barred(host):
            return False
        return self._count_own(installing) < MAX_INSTALLATIONS

    def _count_own(self, keys: Iterable[str]) -> int:
        """Returns how many of these environments belong to the user whose environment is being planned."""
        user = user_of(self._key)
        return sum(user_of(key) == user for key in keys)

    def _platforms(self, hosts: Iterable[Host]) -> set[Platform]:
        """Returns the platforms of these hosts, as their agents have reported them."""
        return {self._installers[host.name].platform for host in hosts}

    def _fits(self, host: Host) -> bool:
        """Returns whether the host, if it were empty and had the environment, could run one of the tasks."""
        return any(not misfit(request, host, host.slots) for request in self._request.variants)

    def _room(self, host: Host) -> int:
        """Returns how many of the queue's tasks would fit beside what runs on the host now."""
        requests = [request for request in self._request.variants if not misfit(request, host, host.slots)]
        return max(tasks_beside(request, host, host.slots, host.used, host.taken) for request in requests)

    def _rank(self, host: Host) -> tuple[bool, int, int, bool, int, str]:
        """Orders hosts, the best first. One with another environment of the user has most of the packages already."""
        room = self._room(host)
        unmet_preferences = sum(bool(broken((rule,), host.labels)) for rule in self._request.prefer)
        return not room, unmet_preferences, -host.priority, not self._count_own(host.environments), -room, host.name

    def _waiting_tasks(self) -> int:
        """Returns how many tasks would start, had all hosts the environment and room."""
        state = self._state
        jobs = [state.jobs[job] for job in islice(self._queue.jobs, _COUNTED_JOBS)]
        by_quota = max(state.quotas.room(holders_of(jobs[0]), request) for request in self._request.variants)
        allowed = min(by_quota, state.limits.room_of(jobs[0], self._queue.usage))
        if jobs[0].spec.parent:  # A child may run in the place of a parent that waits for it.
            allowed = max(allowed, 1)
        return min(sum(map(_startable, jobs)), allowed)


def _startable(job: Job) -> int:
    """Returns how many queued tasks of the job its dependencies and its `max_running` allow to start."""
    queued = job.queued - job.blocked
    return min(queued, job.spec.max_running - len(job.running)) if job.spec.max_running else queued
