"""Prefers the host that has most of the large results which a task gets as arguments. [pure]

As in `data_locality.py`, this decides only among hosts that have room and are equally good otherwise.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from depalma.model.sources import Source
from depalma.scheduler.data_locality import LEAST_BYTES
from depalma.scheduler.placement import HostCandidate, HostPool, choice
from depalma.state.cluster_state import ClusterState
from depalma.state.completions import FinishedTask
from depalma.state.queue.resource_requests import ResourceRequest
from depalma.state.queue.sources import outcome_of

#: Only the first sources of a task are looked at. With more of them, most come from other hosts wherever it runs.
MOST_SOURCES = 64


def large_results(state: ClusterState, sources: tuple[Source, ...]) -> list[FinishedTask]:
    """Returns the outcomes of those sources whose results are worth going to."""
    outcomes = (outcome_of(state, source) for source in sources[:MOST_SOURCES])
    return [one for one in outcomes if one is not None and one.result and one.result.size_bytes >= LEAST_BYTES]


def nearest(
    pool: HostPool,
    request: ResourceRequest,
    fitting: int,
    best: HostCandidate,
    results: Iterable[FinishedTask],
    has_room: Callable[[HostCandidate], bool],
) -> HostCandidate:
    """Returns the host that has made most bytes of the results, if that is more than the `best` host has of them.

    `fitting` are the bits of the hosts that fit the request.
    """
    bytes_by_host: Counter[str] = Counter()
    for outcome in results:
        assert outcome.result is not None
        bytes_by_host[outcome.host] += outcome.result.size_bytes
        if outcome.host != best.host.name and outcome.result.digest in best.holds:
            bytes_by_host[best.host.name] += outcome.result.size_bytes
    for name, size_bytes in bytes_by_host.most_common():
        if size_bytes <= bytes_by_host[best.host.name]:
            break
        number = pool.state.host_index.numbers.get(name)
        if number is None or not (fitting & pool.open) >> number & 1:
            continue
        candidate = pool.candidate(number)
        is_as_good = choice(candidate, request)[:2] == choice(best, request)[:2]  # by preferences and priority level
        if is_as_good and candidate.takes(request) and has_room(candidate):
            return candidate
    return best
