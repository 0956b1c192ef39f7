"""Removes old finished jobs from the replicated state, which is kept in memory on all masters.

A job is forgotten once a majority of masters has archived it on disk, so that no crash and no loss of a minority loses
it. If no majority can archive (full disks, masters that are down), jobs wait. Beyond a limit they are forgotten all the
same: memory comes first.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.event_loop import in_slices, sleep_aligned
from depalma.jobarchive.record import parts
from depalma.leader.context import LeaderContext
from depalma.state.commands import ForgetJobs
from depalma.state.jobs import Job
from depalma.state.queue.sources import needed_jobs

log = logging.getLogger(__name__)

#: How often jobs are trimmed, and how often it is checked whether that is worth doing earlier.
TRIM_S = 60.0
LOOK_S = 1.0
#: It is, once one job in _GROWN of those to keep has ended since …
_GROWN = 10
#: … and if there are more than one in _SPARE above that number, jobs are forgotten without being archived.
_SPARE = 5
_AT_ONCE = 500
#: Jobs that are examined before the event loop gets control: about 1 ms.
_SLICE = 2_000


class JobRetention:
    """Keeps the most recent finished jobs in the state, by number and age."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        self._kept = context.config.settings.history_jobs  #: finished jobs after the last trim, at most
        self._ended = 0  #: jobs that have ended since
        self._told = False  #: whether it was logged that jobs wait to be archived

    def note_ended(self) -> None:
        """Counts a finished job; counting one twice only makes the next trim come sooner."""
        self._ended += 1

    async def run(self) -> None:
        """Trims the finished jobs regularly until cancelled."""
        most, clock = self._context.config.settings.history_jobs, self._context.clock
        trimmed_s = clock()
        while True:
            await sleep_aligned(LOOK_S)
            too_many = self._ended > most // _GROWN and self._kept + self._ended > most
            if too_many or clock() - trimmed_s >= TRIM_S:
                await self.trim()
                trimmed_s = clock()

    async def trim(self) -> None:
        """Forgets finished jobs that are too old or too many."""
        context, settings = self._context, self._context.config.settings
        self._ended = 0
        finished = await self._finished()
        self._kept = min(len(finished), settings.history_jobs)
        expired = bisect_left(finished, context.wall() - settings.history_days * 86_400, key=_ended_at)
        due = finished[: max(expired, len(finished) - settings.history_jobs)]
        waiting = asked = 0
        for part in parts(due, _AT_ONCE):
            some = [job.id for job in part]
            kept = await context.archive.keep_on_majority(some)
            await self._forget([job for job in some if job in kept])
            waiting += len(some) - len(kept)
            asked += len(some)
            if waiting > _AT_ONCE:  # the archives accept nothing, so the rest waits too
                waiting += len(due) - asked
                break
        self._log_waiting(waiting)
        most = settings.history_jobs + settings.history_jobs // _SPARE
        finished = await self._finished() if waiting else []
        if len(finished) > most:
            lost = [job.id for job in finished[: len(finished) - most]]
            log.warning("%d finished jobs are forgotten without being archived: memory comes first", len(lost))
            for start in range(0, len(lost), _AT_ONCE):
                await self._forget(lost[start : start + _AT_ONCE])

    async def _finished(self) -> list[Job]:
        """Returns the finished jobs in the order of their ends: a job that ran for weeks keeps its results as long as
        any other."""
        known, finished = self._context.state.jobs, []
        jobs = list(known.values())
        for start in range(0, len(jobs), _SLICE):
            finished += [job for job in jobs[start : start + _SLICE] if job.is_final]
            await asyncio.sleep(0)
        needed = await in_slices(needed_jobs(self._context.state))
        finished = [job for job in finished if job.id not in needed]
        # A job may have been retried or forgotten during these pauses.
        return sorted((job for job in finished if job.is_final and job.id in known), key=_ended_at)

    async def _forget(self, jobs: list[int]) -> None:
        if not jobs:
            return
        try:
            await self._context.execute(ForgetJobs(tuple(jobs), self._context.wall()))
        except (Rejected, NotLeader, OutcomeUnknown) as error:
            log.info("ForgetJobs: %s", error)

    def _log_waiting(self, waiting: int) -> None:
        if waiting and not self._told:
            log.warning("%d finished jobs are not forgotten: no majority of masters can archive them", waiting)
        self._told = bool(waiting)


def _ended_at(job: Job) -> float:
    return job.finished_at or 0.0
