"""Gives calls to kept workers (`state/kept_workers.py`), and has these yield to the jobs that come first. [pure]

No order is computed here. A round goes through the jobs in their order, so a worker that is still idle when a job
finds no room has no call that comes before that job. A busy worker becomes idle, since that job also keeps calls from
being queued ahead.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from math import inf
from typing import NamedTuple

from depalma.master.scheduler.candidates import HostCandidate, Reservation
from depalma.master.scheduler.placement import HostPool, numbers_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import RetireWorkers
from depalma.master.state.kept_workers import KeptWorker
from depalma.master.state.queue.eligibility import tasks_beside
from depalma.master.state.queue.resource_requests import ResourceRequest, held
from depalma.model import AttemptRef
from depalma.model.attempts.kept_workers import keeps_state

#: The calls that a round gives one worker.
Calls = list[AttemptRef]
#: The holding time without `keep_state`. It only keeps jobs with short calls from starting workers by turns.
_BRIEF_HOLD_S = 1.0


def idle_workers(hosts: HostPool, request: ResourceRequest, bits: int, now: float) -> Iterator[Calls]:
    """Yields the list of planned calls of each idle worker of the request's pool, and takes a free slot for
    the worker."""
    for candidate, worker in _workers_of(hosts, request, bits):
        if worker.is_idle and worker.name not in candidate.calls and _has_slots(request, candidate, now):
            candidate.used += request.slots
            hosts.changed(candidate)
            yield candidate.calls.setdefault(worker.name, [])


def busy_workers(
    hosts: HostPool, request: ResourceRequest, bits: int, mean_s: Mapping[int, float], depth: int, short_s: float
) -> Iterator[Calls]:
    """Yields the lists of planned calls of warm workers that run short calls, once for each call they can queue.

    The shortest queues are filled first, until `depth` calls wait behind each running one.
    """
    queues = []
    for candidate, worker in _workers_of(hosts, request, bits):
        planned = candidate.calls.get(worker.name, ())
        running = next(iter(worker.calls or planned), None)
        if running is not None and worker.is_warm and mean_s.get(running[0], inf) <= short_s:
            room = 1 + min(depth, candidate.ahead) - len(worker.calls) - len(planned)
            queues.append((room, candidate, worker))
    for level in range(max((room for room, _, _ in queues), default=0), 0, -1):
        for room, candidate, worker in queues:
            if room >= level:
                yield candidate.calls.setdefault(worker.name, [])


def _workers_of(hosts: HostPool, request: ResourceRequest, bits: int) -> Iterator[tuple[HostCandidate, KeptWorker]]:
    """Yields the workers of the request's pool on open hosts, except retired ones and those whose GPUs are unusable."""
    for candidate in map(hosts.candidate, numbers_of(bits & hosts.open & hosts.with_workers)):
        host = candidate.host
        workers = [each for each in host.workers.values() if each.pool == request.pool]
        if workers and candidate.takes(request):
            usable = set(host.offered_gpus).difference(hosts.offers[host.name].busy_gpus)
            for worker in workers:
                if usable.issuperset(worker.gpus) and worker.name not in candidate.retired:
                    yield candidate, worker


def _has_slots(request: ResourceRequest, candidate: HostCandidate, now: float) -> bool:
    """Returns whether an idle worker can get slots on its host without delaying the host's reservation."""
    if candidate.used and candidate.used + request.slots > candidate.limit:
        return False
    reserved = candidate.reserved
    if reserved is None or reserved.admits(request._replace(needs=()), candidate, now):
        return True
    # A free slot is of no use to a job that still waits for GPUs or memory.
    return tasks_beside(reserved.request, candidate.host, candidate.slots, 0, candidate.taken) < reserved.tasks


class _Place(NamedTuple):
    """Room for one more task on a host, once some workers have ended."""

    cost: tuple[bool, int, int]  #: whether a holding time runs; how many workers have to end; how many are busy
    candidate: HostCandidate
    workers: list[KeptWorker]


def make_way(
    hosts: HostPool, request: ResourceRequest, bits: int, tasks: int, first: Container[str], now: float
) -> bool:
    """Makes room for up to `tasks` tasks whose GPUs or memory are held by kept workers.

    It reserves the hosts among `bits` where that costs least, and marks the idle workers there for retirement, unless
    their holding time still protects them. The workers of the pools in `first` are spared, because their calls come
    before these tasks. Returns whether any host was reserved.
    """
    bits &= ~hosts.reserved
    if not request.needs or not bits & hosts.with_workers:
        return False
    candidates = hosts.all_for(request, bits if request.gang else bits & hosts.with_workers)
    places = [place for each in candidates for place in _places(hosts.state, request, each, tasks, first, now)]
    if len(places) < (request.gang or 1):
        return False
    chosen = sorted(places, key=lambda place: place.cost)[:tasks]
    gang_must_wait = bool(request.gang) and chosen[-1].cost[0]
    for (must_wait, _, _), candidate, workers in chosen:
        if candidate.reserved is None:
            candidate.reserved = Reservation(request, inf, 0)
            hosts.keep([candidate])
        elif request.gang:
            candidate.reserved.tasks += 1
        if not (must_wait or gang_must_wait):
            candidate.retired += [worker.name for worker in workers if worker.is_idle]
    return True


def _places(
    state: ClusterState,
    request: ResourceRequest,
    candidate: HostCandidate,
    most: int,
    first: Container[str],
    now: float,
) -> Iterator[_Place]:
    """Yields, for one further task after another, which workers of the host must end to make room, cheapest first."""

    def is_held(worker: KeptWorker) -> bool:
        """Returns whether the worker is protected: its job goes on, and its holding time has not run out."""
        job = state.jobs.get(worker.job)
        if job is None or job.is_final or request.preempts:
            return False
        if not keeps_state(job.spec):
            return now < worker.since + _BRIEF_HOLD_S
        return not (worker.is_warm and now >= worker.since + worker.hold_s)

    workers = candidate.host.workers.values()
    gone = [each for each in workers if each.retiring]
    left = [each for each in workers if not (each.retiring or each.pool in first or each.name in candidate.calls)]
    left.sort(key=lambda worker: (is_held(worker), bool(worker.calls), worker.used_at), reverse=True)
    cost = (False, 0, 0)
    for count in range(1, min(most, _room_without(request, candidate, gone + left)) + 1):
        needed = left
        for spared in left:
            others = [each for each in needed if each is not spared]
            if _room_without(request, candidate, gone + others) >= count:
                needed = others
        cost = max(cost, (any(map(is_held, needed)), len(needed), sum(bool(each.calls) for each in needed)))
        yield _Place(cost, candidate, needed)
        gone, left = gone + needed, [each for each in left if each not in needed]


def _room_without(request: ResourceRequest, candidate: HostCandidate, workers: list[KeptWorker]) -> int:
    """Returns how many tasks with the request would fit the host if these workers ended."""
    used, taken = candidate.used, dict(candidate.taken)
    for worker in workers:
        used -= worker.slots if worker.calls else 0
        for name, number in held(worker.needs, worker.gpus):
            taken[name] -= number
    return tasks_beside(request, candidate.host, candidate.limit, used, taken)


def retirements(hosts: HostPool, now: float) -> list[RetireWorkers]:
    """Returns the log commands that retire the kept workers which `make_way` has chosen in this round."""
    return [RetireWorkers(each.host.name, tuple(each.retired), now) for each in hosts.made.values() if each.retired]
