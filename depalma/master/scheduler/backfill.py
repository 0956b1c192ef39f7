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

from depalma.master.scheduler.candidates import SLACK_S, HostCandidate, Reservation
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest, limits_attempts

#: How far a host is from having room for a task; the smallest is the nearest.
Wait = tuple[float, float, float, str]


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
    return started_at + spec.timeout_s + spec.grace_s + SLACK_S if limits_attempts(spec) else inf
