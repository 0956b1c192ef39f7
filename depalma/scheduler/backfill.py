"""Reserves a host for a task that needs much, and says what else may run there until then (backfill). [pure]

If every free slot went to the next task that fits, a host would never have room for a large task. Keeping the host
empty until that task starts would waste its slots. So one host is reserved, and admits only what cannot delay the
waiting task. The decision rests on time limits, which are enforced, and not on measured run times.

When tasks of a job take several slots or something that is counted, and find no room, one host that fits is reserved
for the next of them. Other tasks may still go there if they do not delay it:

- beside it: what they take leaves enough for it, even if everything that runs there now goes on for ever;
- before it: they have a time limit, and must have ended when by the time limits of what runs there now the waiting
  task can start at the latest. So that time never moves back.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import TYPE_CHECKING

from depalma.state.jobs import Job
from depalma.state.queue.resource_requests import GPUS, MEMORY, ResourceRequest

if TYPE_CHECKING:
    from depalma.scheduler.placement import HostCandidate
    from depalma.state.cluster_state import ClusterState

#: The time to signal, kill, report and record a task that has reached its time limit.
SLACK_S = 2.0
#: How far a host is from having room for a task; the smallest is the nearest.
Wait = tuple[float, float, float, str]


class Reservation:
    """What a host is reserved for."""

    __slots__ = ("gives_back", "request", "start_at", "tasks")

    def __init__(self, request: ResourceRequest, start_at: float, gives_back: float, tasks: int = 1) -> None:
        self.request = request
        self.tasks = tasks  #: how many tasks with the request must start here at once
        self.gives_back = gives_back  #: the fewest slots that the end of any attempt on the host frees
        self.start_at = start_at  #: when the task can start at the latest; inf = that is not known

    def admits(self, request: ResourceRequest, candidate: HostCandidate, now: float) -> bool:
        """Returns whether a task that fits the reserved host now can run there without delaying the waiting task."""
        if request == self.request:
            return True
        if request.ends_within_s and self.start_at < inf and now + request.ends_within_s + SLACK_S <= self.start_at:
            return True
        kept = dict(self.request.needs)
        slots = self.request.slots * self.tasks
        if not candidate.host.has_room(self.request, candidate.taken):
            # An attempt must end anyway to free resources, and that also frees its slots.
            slots -= min(slots, self.gives_back)
        if candidate.used + request.slots + slots > candidate.slots:
            return False
        host, taken = candidate.host, candidate.taken
        needs = dict(request.needs)
        if needs and (memory_bytes := host.memory_for(request, taken)):
            needs[MEMORY], kept[MEMORY] = memory_bytes, host.memory_for(self.request, taken)
        return all(
            self._leaves_gpus(request, candidate)
            if name == GPUS
            else number + kept.get(name, 0) * self.tasks <= host.free(request, name, taken)
            for name, number in needs.items()
        )

    def _leaves_gpus(self, request: ResourceRequest, candidate: HostCandidate) -> bool:
        """Returns whether a task leaves enough GPUs for the reservation, or takes only GPUs that it cannot use."""
        host, parts = candidate.host, dict(self.request.needs).get(GPUS, 0)
        gpus = host.choose_gpus(request, candidate.taken) or ()
        if not parts or host.gpu_fit(self.request).parts.keys().isdisjoint(gpus):
            return True
        taken = dict(candidate.taken)
        for name, number in host.held_with(request, gpus):
            taken[name] = taken.get(name, 0) + number
        return host.free(self.request, GPUS, taken) >= parts * self.tasks


def reserve(
    state: ClusterState, wanted: Iterable[tuple[ResourceRequest, HostCandidate]], now: float
) -> list[HostCandidate]:
    """Reserves the host on which a waiting task can start soonest. Returns that host in a list, or an empty list.

    `wanted` pairs requests with unreserved hosts that fit them.
    """
    best: Wait | None = None
    chosen: tuple[ResourceRequest, HostCandidate] | None = None
    for request, candidate in wanted:
        key = wait_of(state, request, candidate, now)
        if best is None or key < best:
            best, chosen = key, (request, candidate)
    if best is None or chosen is None:
        return []
    request, candidate = chosen
    weights = [
        candidate.request_of(ref, state.jobs[ref[0]]).slots for ref in (*candidate.host.holders(), *candidate.placed())
    ]
    candidate.reserved = Reservation(request, best[0], min(weights, default=0))
    return [candidate]


def wait_of(state: ClusterState, request: ResourceRequest, candidate: HostCandidate, now: float) -> Wait:
    """Returns the sort key of a host for a reservation: start time, missing resources, used slots, name."""
    start_at = latest_start(state, request, candidate, now)
    return start_at, _missing(request, candidate), candidate.used - candidate.slots, candidate.host.name


def _missing(request: ResourceRequest, candidate: HostCandidate) -> float:
    """Returns how much the host lacks for a task: the sum of the missing fractions of its slots and resources."""
    missing = max(0, candidate.used + request.slots - candidate.slots) / request.slots
    for name, number in request.needs:
        if name == GPUS:
            missing += candidate.host.gpu_fit(request).short(candidate.taken) / number
        else:
            missing += max(0, number - candidate.host.free(request, name, candidate.taken)) / number
    return missing


def latest_start(state: ClusterState, request: ResourceRequest, candidate: HostCandidate, now: float) -> float:
    """Returns by when the time limits of the host's attempts guarantee room for the request; inf if they do not."""
    jobs = state.jobs
    host = candidate.host
    if not any(jobs[job].spec.timeout_s for job in host.by_job):
        return inf
    ends = sorted((end_of(jobs[ref[0]], began_at), ref) for ref, began_at in candidate.live(now))
    used, taken = candidate.used, dict(candidate.taken)
    for end, ref in ends:
        gone = candidate.request_of(ref, jobs[ref[0]])
        used -= gone.slots
        for name, number in candidate.held(ref, gone):
            taken[name] -= number
        if used + request.slots <= candidate.slots and host.has_room(request, taken):
            return max(end, now)
    return inf


def end_of(job: Job, started_at: float) -> float:
    """Returns when an attempt has ended for certain; inf without a time limit."""
    spec = job.spec
    return started_at + spec.timeout_s + spec.grace_s + SLACK_S if spec.timeout_s else inf
