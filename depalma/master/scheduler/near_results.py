"""Keeps the large results that tasks get as arguments from travelling. [pure]

A task prefers the host that has most of their bytes, among hosts that are equally good otherwise. A short task may be
queued there although another host has a free slot, if that takes less time than the transfer. The large results
that its own will meet in a later call count like arguments, and its own durable copy goes to their hosts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from depalma.master.scheduler.candidates import HostCandidate, HostOffer
from depalma.master.scheduler.data_locality import LEAST_BYTES
from depalma.master.scheduler.placement import HostPool, choice
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import FinishedTask
from depalma.master.state.jobs import Job
from depalma.master.state.queue.resource_requests import ResourceRequest
from depalma.master.state.queue.sources import TaskId, outcome_of
from depalma.model.submission.sources import Source

#: Only the first sources of a task are looked at. With more of them, most come from other hosts wherever it runs.
MOST_SOURCES = 64
#: The rate of a transfer, unless slower ones were measured: a lab's gigabit network.
BYTES_PER_S = 100e6
#: A call with more sources, or a result with more readers, ties no calls together: most of the bytes travel anyway.
MOST_PARTNERS = 8


class NearHost(NamedTuple):
    """A host on which a task would save a transfer."""

    candidate: HostCandidate
    saved_bytes: int

    def is_worth_waiting(self, mean_s: float, bytes_per_s: float) -> bool:
        """Returns whether waiting on this host, behind tasks of `mean_s`, is faster than transferring the
        saved bytes."""
        return self.candidate.used * mean_s < self.saved_bytes / bytes_per_s * self.candidate.limit


def large_results(state: ClusterState, sources: tuple[Source, ...]) -> list[FinishedTask]:
    """Returns the outcomes of the sources whose results are large enough to influence placement."""
    outcomes = (outcome_of(state, source) for source in sources[:MOST_SOURCES])
    return [one for one in outcomes if one is not None and size_of(one) >= LEAST_BYTES]


def nearer_hosts(
    pool: HostPool, job: Job, position: int, request: ResourceRequest, fitting: int, best: HostCandidate
) -> Iterator[NearHost]:
    """Yields the hosts that are nearer to a task's data than the `best` one, the nearest first. They may be full.

    `fitting` are the bits of the hosts that fit the request.
    """
    call = TaskId(job.id, job.first + position)
    results = large_results(pool.state, sources_of(pool.state, call)) + partners_of(pool.state, call)
    if not results:
        return
    bytes_by_host = bytes_on_hosts(results, pool.offers, best.host.name)
    for name, size_bytes in bytes_by_host.most_common():
        saved_bytes = size_bytes - bytes_by_host[best.host.name]
        if saved_bytes <= 0:
            return
        number = pool.state.host_index.numbers.get(name)
        if number is not None and (fitting & pool.with_room) >> number & 1:
            candidate = pool.candidate(number)
            is_as_good = choice(candidate, request)[:2] == choice(best, request)[:2]  # preferences and priority level
            if is_as_good and candidate.takes(request):
                yield NearHost(candidate, saved_bytes)


def bytes_on_hosts(results: list[FinishedTask], offers: Mapping[str, HostOffer], *others: str) -> Counter[str]:
    """Returns, by host, how many bytes of these results it has made or copied. Covers their makers and `others`."""
    found: Counter[str] = Counter()
    for outcome in results:
        found[outcome.host] += size_of(outcome)
    for name in dict.fromkeys([*islice(found, MOST_PARTNERS), *others]):
        holds = offers[name].holds if name in offers else ()
        copied = (one for one in results if one.host != name and one.result and one.result.digest in holds)
        found[name] += sum(map(size_of, copied))
    return found


def meeting_hosts(state: ClusterState, host: str) -> set[str]:
    """Returns the other hosts that make results which a later call takes together with this host's results.

    Only the host's oldest attempts are looked at. A copy of their results on such a host saves a later transfer.
    """
    found = set()
    for job_id, task, _ in islice(state.hosts[host].attempts, MOST_PARTNERS):
        reader = reader_of(state, TaskId(job_id, task))
        for source in sources_of(state, reader) if reader else ():
            job = state.jobs.get(source.job)
            if job is not None and (attempt := job.running.get(source.task) or job.outcome(source.task)):
                found.add(attempt.host)
    return found - {host}


def partners_of(state: ClusterState, call: TaskId) -> list[FinishedTask]:
    """Returns the large results that a later call takes as arguments together with this call's result."""
    reader = reader_of(state, call)
    return [] if reader is None else large_results(state, sources_of(state, reader))


def sources_of(state: ClusterState, call: TaskId) -> tuple[Source, ...]:
    """Returns the tasks whose results a call gets."""
    job = state.jobs[call.job]
    return job.sources.of_task(call.task - job.first) if job.sources else ()


def reader_of(state: ClusterState, call: TaskId) -> TaskId | None:
    """Returns the first call that waits for the result of this one; None if there is none, or too many take part."""
    waiters = state.dependents.results.by_job.get(call.job, {}).get(call.task, ())
    if not 0 < len(waiters) <= MOST_PARTNERS:
        return None
    waiter = min(waiters)
    job = state.jobs[waiter.job]
    assert job.sources is not None
    group = job.sources.groups[waiter.group]
    return TaskId(job.id, job.first + group.first) if max(len(group.sources), group.count) <= MOST_PARTNERS else None


def size_of(outcome: FinishedTask) -> int:
    """Returns the bytes of a task's result."""
    return outcome.result.size_bytes if outcome.result is not None else 0
