"""Places gangs (tasks that start all at once or not at all) in free slots, and reserves hosts for the first that waits.
[pure]

A gang that does not fit now reserves nothing on hosts that a job before it wants. On others, free slots are reserved
for it, as for any task that needs much (`scheduler/backfill.py`): other tasks may use them if their time limits end
before the gang can start by the time limits of what runs there now. So that time never moves back. Where time limits do
not tell, the hosts where least is missing are reserved, and never more. A gang that could not start even on empty hosts
reserves nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from heapq import heappop, heappush
from math import inf
from typing import TYPE_CHECKING

from depalma.master.scheduler.backfill import end_of
from depalma.master.scheduler.candidates import Reservation
from depalma.master.state.commands import AssignGang
from depalma.master.state.queue.eligibility import tasks_beside
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.model import AttemptRef

if TYPE_CHECKING:
    from depalma.master.scheduler.candidates import HostCandidate
    from depalma.master.state.cluster_state import ClusterState

#: Hosts that the reason of an assignment names.
_NAMED = 8


def room_at(request: ResourceRequest, candidate: HostCandidate, now: float, most: int) -> int:
    """Returns how many members of a gang the host can take in this round, up to `most`."""
    if request.one_per_host:
        most = min(most, 1)
    if candidate.reserved is None:
        return min(most, tasks_beside(request, candidate.host, candidate.limit, candidate.used, candidate.taken))
    # A reservation judges one task at a time, so members are placed on trial and then taken back.
    used, taken, gpus, count = candidate.used, candidate.taken, candidate.gpus, 0
    candidate.gpus = {}
    while (
        count < most
        and tasks_beside(request, candidate.host, candidate.limit, candidate.used, candidate.taken)
        and candidate.reserved.admits(request, candidate, now)
    ):
        candidate.used += request.slots
        candidate.take(request, (0, count, 0))
        count += 1
    candidate.used, candidate.taken, candidate.gpus = used, taken, gpus
    return count


def gang_command(refs: list[AttemptRef], chosen: list[HostCandidate], now: float, term: int) -> AssignGang:
    """Returns the log command that assigns a gang, and records the members on their host candidates.

    `chosen` has one host for each member in `refs`. Members are regrouped so that neighbours in rank share a host.
    """
    counts = Counter(chosen)
    parts, first = [], 0
    for candidate, count in counts.items():
        given = tuple(refs[first : first + count])
        candidate.gang_refs += given
        parts.append((candidate.host.name, candidate.incarnation, given))
        first += count
    named = ", ".join(f"{name} {len(given)}" for name, _, given in parts[:_NAMED])
    more = f" and {len(parts) - _NAMED} more hosts" if len(parts) > _NAMED else ""
    avoid = {candidate.host.name: candidate.avoid for candidate in counts if candidate.avoid}
    own = ((candidate.host.name, candidate.named_gpus(part[2])) for candidate, part in zip(counts, parts, strict=True))
    gpus = {name: named for name, named in own if named}
    return AssignGang(term, tuple(parts), now, f"gang of {len(refs)}, all at once: {named}{more}", avoid, gpus)


def could_start(request: ResourceRequest, candidates: Iterable[HostCandidate]) -> bool:
    """Returns whether there is room for a gang when nothing else runs. `candidates`: all that it fits, full or not."""
    room = 0
    for candidate in candidates:
        room += tasks_beside(request, candidate.host, candidate.slots, 0, {})
        if room >= request.gang:
            return True
    return False


def hold(state: ClusterState, request: ResourceRequest, own: list[HostCandidate], now: float) -> list[HostCandidate]:
    """Reserves slots for a gang that does not fit now, and returns the reserved hosts.

    `own` are the hosts that fit the gang, full or not, and that no earlier job has reserved or waits for.
    """
    if not could_start(request, own):
        return []
    start_at, kept = starts(state, request, own, now)
    for candidate, count in kept.items():
        candidate.reserved = Reservation(request, start_at, 0, count)
    return list(kept)


def starts(
    state: ClusterState, request: ResourceRequest, candidates: list[HostCandidate], now: float
) -> tuple[float, dict[HostCandidate, int]]:
    """Returns by when time limits guarantee room for a gang on these hosts, and how many members each host gets.

    If the time limits guarantee nothing, returns inf and the hosts where the least is missing.
    """
    counts = {
        candidate: tasks_beside(request, candidate.host, candidate.slots, candidate.used, candidate.taken)
        for candidate in candidates
    }
    missing = request.gang - sum(counts.values())
    jobs = state.jobs
    ends: list[tuple[float, str, int, HostCandidate, AttemptRef]] = []
    for candidate in candidates if missing > 0 else ():
        if any(jobs[job].spec.timeout_s for job in {*candidate.host.by_job, *(ref[0] for ref in candidate.placed())}):
            for ref, began_at in candidate.live(now):
                end = end_of(jobs[ref[0]], began_at)
                if end < inf:
                    heappush(ends, (end, candidate.host.name, len(ends), candidate, ref))
    at, used = now, {candidate: (candidate.used, dict(candidate.taken)) for candidate in candidates}
    while missing > 0 and ends:
        at, _, _, candidate, ref = heappop(ends)
        gone = candidate.request_of(ref, jobs[ref[0]])
        slots, taken = used[candidate]
        for name, number in candidate.held(ref, gone):
            taken[name] -= number
        used[candidate] = slots - gone.slots, taken
        count = tasks_beside(request, candidate.host, candidate.slots, *used[candidate])
        missing -= count - counts[candidate]
        counts[candidate] = count
        if missing < 0:
            counts[candidate] += missing
    if missing <= 0:
        return max(at, now), {candidate: count for candidate, count in counts.items() if count}
    return inf, _cheapest(request, candidates)


def _cheapest(request: ResourceRequest, candidates: list[HostCandidate]) -> dict[HostCandidate, int]:
    """Returns how many members to reserve on each host, giving each member to the host where it lacks the least."""
    counts = dict.fromkeys(candidates, 0)
    most = {candidate: tasks_beside(request, candidate.host, candidate.slots, 0, {}) for candidate in candidates}
    heap = [
        (_missing(request, candidate, 1), candidate.host.name, candidate) for candidate in candidates if most[candidate]
    ]
    heap.sort(key=lambda entry: entry[:2])
    for _ in range(request.gang):
        _, name, candidate = heappop(heap)
        counts[candidate] += 1
        if counts[candidate] < most[candidate]:
            heappush(heap, (_missing(request, candidate, counts[candidate] + 1), name, candidate))
    return {candidate: count for candidate, count in counts.items() if count}


def _missing(request: ResourceRequest, candidate: HostCandidate, members: int) -> float:
    """Returns how much the host lacks for member number `members`, as summed fractions of one member's needs."""
    parts = [(candidate.slots - candidate.used, request.slots)]
    parts += [(candidate.host.free(request, name, candidate.taken), number) for name, number in request.needs]
    return sum(min(1.0, max(0.0, members - free / need)) for free, need in parts)
