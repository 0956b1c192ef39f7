"""Counts of all jobs and tasks by state; finished jobs are counted once and then cost nothing."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Collection, Mapping

from depalma.master.leader.change_notifier import Key
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.model.task_states import COUNTS

#: Counts are reused for this long, or for this many times the time it took to make them.
_FRESH_S = 0.2
_FRESH_FACTOR = 20.0
#: Jobs counted before other work of the event loop gets a turn: 1 or 2 ms.
_SLICE = 1_000


class JobTotals:
    """Counts by state, at most some moments old. Finished jobs are counted once, only live ones again."""

    def __init__(self) -> None:
        self._seen = 0  #: highest job id that was counted
        self._live: dict[int, None] = {}  #: the ids of the jobs that were unfinished at the last count
        self._ended = 0  #: how many finished jobs are in the two counters below
        self._ended_jobs: Counter[str] = Counter()
        self._ended_tasks: Counter[str] = Counter()
        self._fresh_until, self._version = 0.0, -1
        self._state: ClusterState | None = None  #: the state that was counted; None forces a full recount
        self.jobs: Mapping[str, int] = {}
        self.tasks: Mapping[str, int] = {}
        self._counting = asyncio.Lock()

    def changed(self, keys: Collection[Key]) -> None:
        """Invalidates the counts if a job that was counted as finished runs again because of a retry."""
        for key in keys:
            if key[0] != "job" or len(key) < 2 or self._state is None:
                continue
            job = self._state.jobs.get(key[1])
            if job is not None and not job.is_final and job.id <= self._seen and job.id not in self._live:
                self._state = None  # counts everything again; this is rare

    async def refresh(self, state: ClusterState) -> None:
        """Updates `jobs` and `tasks` unless they are recent. The jobs are not counted at one single moment."""
        async with self._counting:
            if state is not self._state or (state.version != self._version and time.monotonic() >= self._fresh_until):
                version = state.version
                await self._count_all(state)
                self._version = version

    async def _count_all(self, state: ClusterState) -> None:
        """Recounts the unfinished jobs in slices, and moves those that have finished into the permanent counts.

        The longer the counting takes, the longer its result is reused.
        """
        took, began = 0.0, time.monotonic()
        if state is not self._state:
            self._start_again(state)
        self._take_new(state)
        if self._ended + len(self._live) != len(state.jobs):  # old jobs were dropped
            self._start_again(state)
            self._take_new(state)
        jobs, tasks = Counter(self._ended_jobs), Counter(self._ended_tasks)
        for number, job_id in enumerate(tuple(self._live), 1):
            if not number % _SLICE:
                took += time.monotonic() - began
                await asyncio.sleep(0)
                began = time.monotonic()
            job = state.jobs.get(job_id)
            if job is None:
                del self._live[job_id]
                continue
            if job.is_final:
                del self._live[job_id]
                self._ended += 1
                _count(job, self._ended_jobs, self._ended_tasks)
            _count(job, jobs, tasks)
        self.jobs = dict(jobs)
        self.tasks = {field: tasks[field] for field in COUNTS}
        end = time.monotonic()
        self._fresh_until = end + max(_FRESH_S, _FRESH_FACTOR * (took + end - began))

    def _take_new(self, state: ClusterState) -> None:
        """Adds the jobs that were submitted since the last count to the unfinished ones."""
        for job_id in reversed(state.jobs):
            if job_id <= self._seen:
                break
            self._live[job_id] = None
        self._seen = next(reversed(state.jobs), self._seen)

    def _start_again(self, state: ClusterState) -> None:
        """Discards all counts, so that every job of `state` is counted anew."""
        self._state = state
        self._seen = self._ended = 0
        self._live.clear()
        self._ended_jobs.clear()
        self._ended_tasks.clear()


def _count(job: Job, jobs: Counter[str], tasks: Counter[str]) -> None:
    """Adds a job to the counts of jobs by state, and its tasks to those of tasks."""
    jobs[job.state()] += 1
    counts = job.counts()
    for field in COUNTS:
        number = getattr(counts, field)
        if number:
            tasks[field] += number
