"""Tells the idle members of a gang whether the others are idle too. Their agents warn and end them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from depalma.model.progress import TaskSample
from depalma.model.protocol import GangIdle
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.queue.gangs import gang_of, members


def idle_answers(state: ClusterState, samples: Iterable[TaskSample]) -> Iterator[GangIdle]:
    """Yields, for each idle gang member among one host's samples, for how long its whole gang has been idle."""
    by_gang: dict[tuple[int, int], float | None] = {}
    for sample in samples:
        job = state.jobs.get(sample.job)
        if not sample.idle_s or job is None or not job.request.gang:
            continue
        gang = gang_of(job, sample.task)
        if (job.id, gang) not in by_gang:
            by_gang[job.id, gang] = _idle_s(state, job, gang)
        if (idle_s := by_gang[job.id, gang]) is not None:
            yield GangIdle((sample.job, sample.task, sample.attempt), idle_s)


def _idle_s(state: ClusterState, job: Job, gang: int) -> float | None:
    """Returns for how long all running members of a gang have been idle; None if that is not known for one of them."""
    samples, times = state.samples.get(job.id, {}), []
    for position in members(job, gang):
        attempt, sample = job.running.get(job.first + position), samples.get(job.first + position)
        if attempt is None:
            continue
        if sample is None or sample.attempt != attempt.number or sample.idle_s is None:
            return None
        times.append(sample.idle_s)
    return min(times, default=None)
