"""The leader copies the curves of ended tasks from their hosts into its archive.

It does so at once, not when the job is archived: by then the host may have deleted them, or be gone itself.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from depalma.common.event_loop import in_slices
from depalma.master.jobarchive.curves import CurveArchive
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import task_view
from depalma.master.state.steps import Steps, batches
from depalma.model import AttemptRef
from depalma.model.output.progress import MAX_ATTEMPTS_IN_FRAME, AttemptCurves

_ANSWER_S = 2.0
#: A job whose host has not answered is tried again after a tenth of the time since then, and at least so often.
_LONGEST_PAUSE_S = 600.0
_TASKS_AT_ONCE = 200


class CurveSource(NamedTuple):
    """How a master reaches the hosts. `ask` takes a host, attempts and a timeout, and returns nothing if it fails."""

    is_leader: Callable[[], bool]
    ask: Callable[[str, tuple[AttemptRef, ...], float], Awaitable[tuple[AttemptCurves, ...]]]


class _Waiting(NamedTuple):
    """A job with curves on a host that has not answered."""

    place: int  #: the first position, in the order of completion, whose curves may be missing
    since_s: float
    retry_at_s: float


class CurveCollector:
    """Copies curves from the hosts. Its progress is only in memory: a new leader sees in its file what is missing."""

    def __init__(self, archive: CurveArchive, state: Callable[[], ClusterState], source: CurveSource) -> None:
        self._archive = archive
        self._state = state
        self._source = source
        self._seen_tasks: dict[int, int] = {}  #: by job: how many of its ended tasks were looked at
        self._waiting: dict[int, _Waiting] = {}  #: the jobs to retry because a host did not answer
        self._seen_version = -1

    async def collect_new(self) -> None:
        """Copies the curves of tasks that have ended since the last call. Errors: ArchivePaused."""
        state = self._state()
        version = state.version
        if self._source.is_leader() and (version != self._seen_version or self._waiting):
            await self.collect(await in_slices(self._due(state)))
            self._seen_version = version

    def _due(self, state: ClusterState) -> Steps[list[Job]]:
        """Returns the jobs with ended tasks whose curves are still to be copied, and drops forgotten jobs."""
        due = []
        for batch in batches(list(state.jobs.values())):
            due += [job for job in batch if _may_have_curves(job) and self._start_in(job) < len(job.done)]
            yield
        for ids in batches(list(self._seen_tasks)):
            for job_id in ids:
                if job_id not in state.jobs:
                    self._seen_tasks.pop(job_id, None)
                    self._waiting.pop(job_id, None)
            yield
        return due

    def _start_in(self, job: Job, *, is_last_chance: bool = False) -> int:
        """Returns the position among a job's ended tasks from which curves still have to be copied.

        That is after the tasks that were seen already, or back at the first one whose host did not answer if a retry is
        due. `is_last_chance` forces the retry, since the job is about to be forgotten.
        """
        waiting = self._waiting.get(job.id)
        if waiting and (is_last_chance or time.monotonic() >= waiting.retry_at_s):
            return waiting.place
        return self._seen_tasks.get(job.id, 0)

    async def collect(self, jobs: Iterable[Job], *, is_last_chance: bool = False) -> None:
        """Copies the lacking curves of these jobs, as far as their hosts answer. Errors: ArchivePaused."""
        silent_hosts: set[str] = set()
        for job in filter(_may_have_curves, jobs):
            start, stop = self._start_in(job, is_last_chance=is_last_chance), len(job.done)
            gaps = []
            for place in range(start, stop, _TASKS_AT_ONCE):
                hosts = dict(self._ended_attempts(job, job.done[place : place + _TASKS_AT_ONCE]))
                if hosts and not await self._copy(hosts, silent_hosts):
                    gaps.append(place)
                await asyncio.sleep(0)
            self._seen_tasks[job.id] = stop
            self._note_gaps(job.id, start, gaps)

    def _note_gaps(self, job: int, start: int, gaps: list[int]) -> None:
        """Schedules or clears the retry of a job whose curves were copied from the position `start` on.

        `gaps` are the positions among its ended tasks at which a host did not answer. The pause before a retry grows
        with the time since the first failure.
        """
        earlier, now_s = self._waiting.get(job), time.monotonic()
        if earlier is not None and earlier.place < start:
            return  # Its retry covers these places too.
        if gaps:
            since_s = earlier.since_s if earlier else now_s
            self._waiting[job] = _Waiting(gaps[0], since_s, now_s + min(_LONGEST_PAUSE_S, (now_s - since_s) / 10))
        else:
            self._waiting.pop(job, None)

    def _ended_attempts(self, job: Job, indices: Sequence[int]) -> Iterator[tuple[AttemptRef, str]]:
        """Yields each attempt of these finished tasks that has run on a host, with the name of that host."""
        for index in indices:
            ended = job.outcome(index)  # None if it runs again; then it comes once more in the order.
            if ended is not None and ended.attempt:
                for attempt in task_view(self._state(), job, index).attempts:
                    if attempt.host and attempt.state != "returned":
                        yield (job.id, index, attempt.number), attempt.host

    async def _copy(self, hosts: dict[AttemptRef, str], silent_hosts: set[str]) -> bool:
        """Copies the curves of attempts from their hosts into the archive. Returns whether all the hosts have answered.

        Removed hosts do not count. A host that does not answer is added to `silent_hosts`, and is not asked again.
        """
        by_host: dict[str, list[AttemptRef]] = {}
        for ref in await self._archive.lacking(hosts):
            if hosts[ref] in self._state().hosts:
                by_host.setdefault(hosts[ref], []).append(ref)
        found: dict[AttemptRef, AttemptCurves] = {}

        async def ask(host: str) -> None:
            for start in range(0, len(by_host[host]), MAX_ATTEMPTS_IN_FRAME):
                refs = tuple(by_host[host][start : start + MAX_ATTEMPTS_IN_FRAME])
                answer = await self._source.ask(host, refs, _ANSWER_S)
                if len(answer) != len(refs):
                    silent_hosts.add(host)
                    return
                found.update(zip(refs, answer, strict=True))

        await asyncio.gather(*map(ask, by_host.keys() - silent_hosts))
        if found:
            await self._archive.add(found)
        return silent_hosts.isdisjoint(by_host)


def _may_have_curves(job: Job) -> bool:
    """Returns whether a job's tasks may have recorded curves.

    A job with a checkpoint counts too: a training that was cancelled between two attempts has curves, but no last
    values.
    """
    return job.done.has_values or bool(job.spec.checkpoint)
