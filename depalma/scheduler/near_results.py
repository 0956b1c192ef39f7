"""Keeps the large results that tasks get as arguments from travelling. [pure]

A task prefers the host that has most of their bytes, among hosts that are equally good otherwise. A short task may be
queued there although another host has a free slot, if that takes less time than the transfer.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from depalma.model.sources import Source
from depalma.scheduler.data_locality import LEAST_BYTES
from depalma.scheduler.placement import HostCandidate, HostPool, choice
from depalma.state.cluster_state import ClusterState
from depalma.state.completions import FinishedTask
from depalma.state.jobs import Job
from depalma.state.queue.resource_requests import ResourceRequest
from depalma.state.queue.sources import outcome_of

#: Only the first sources of a task are looked at. With more of them, most come from other hosts wherever it runs.
MOST_SOURCES = 64
#: What a transfer is taken to cost: a lab's gigabit network.
BYTES_PER_S = 100e6
#: Programs mostly combine the results of neighbouring tasks, so this many of them are queued on the same host.
NEIGHBOURS = 4


class NearHost(NamedTuple):
    """A host on which a task would save a transfer."""

    candidate: HostCandidate
    saved_s: float

    def is_worth_waiting(self, mean_s: float) -> bool:
        """Returns whether its turn would come there, behind tasks of this length, before its data is elsewhere."""
        return self.candidate.used * mean_s < self.saved_s * self.candidate.limit


def large_results(state: ClusterState, sources: tuple[Source, ...]) -> list[FinishedTask]:
    """Returns the outcomes of those sources whose results are worth going to."""
    outcomes = (outcome_of(state, source) for source in sources[:MOST_SOURCES])
    return [one for one in outcomes if one is not None and _size_of(one) >= LEAST_BYTES]


def nearer_hosts(
    pool: HostPool, job: Job, position: int, request: ResourceRequest, fitting: int, best: HostCandidate
) -> Iterator[NearHost]:
    """Yields the hosts that are nearer to a task's data than the `best` one, the nearest first. They may be full.

    `fitting` are the bits of the hosts that fit the request.
    """
    bytes_by_host: Counter[str] = Counter()
    for outcome in large_results(pool.state, job.sources.of_task(position)) if job.sources else ():
        bytes_by_host[outcome.host] += _size_of(outcome)
        if outcome.host != best.host.name and outcome.result and outcome.result.digest in best.holds:
            bytes_by_host[best.host.name] += _size_of(outcome)
    for name, size_bytes in (bytes_by_host or _with_neighbour(pool, job, position, best)).most_common():
        saved_bytes = size_bytes - bytes_by_host[best.host.name]
        if saved_bytes <= 0:
            return
        number = pool.state.host_index.numbers.get(name)
        if number is not None and (fitting & pool.with_room) >> number & 1:
            candidate = pool.candidate(number)
            is_as_good = choice(candidate, request)[:2] == choice(best, request)[:2]  # preferences and priority level
            if is_as_good and candidate.takes(request):
                yield NearHost(candidate, saved_bytes / BYTES_PER_S)


def _with_neighbour(pool: HostPool, job: Job, position: int, best: HostCandidate) -> Counter[str]:
    """Returns the host of the task before this one with the size of the job's latest results, if they are large."""
    task = job.first + position
    is_awaited = task in pool.state.dependents.results.by_job.get(job.id, ())
    if not (is_awaited and position % NEIGHBOURS):
        return Counter()
    # Not the very latest alone: the last step of the previous round often returns something small.
    latest = (job.outcome(job.done[-back]) for back in range(1, min(NEIGHBOURS, len(job.done)) + 1))
    size_bytes = max((_size_of(each) for each in latest if each is not None), default=0)
    if size_bytes < LEAST_BYTES:
        return Counter()
    before = job.running.get(task - 1) or job.outcome(task - 1)
    host = before.host if before is not None else pool.last_host
    return Counter({host: size_bytes} if host != best.host.name else {})


def _size_of(outcome: FinishedTask) -> int:
    return outcome.result.size_bytes if outcome.result is not None else 0
