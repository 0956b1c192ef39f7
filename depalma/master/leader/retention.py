"""Removes old finished jobs from the replicated state, which is kept in memory on all masters.

A job is forgotten once a majority of masters has archived it on disk, so that no crash and no loss of a minority loses
it. If no majority can archive (full disks, masters that are down), jobs wait. Beyond a limit they are forgotten all the
same: memory comes first.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from math import inf

from depalma.common.event_loop import in_slices, sleep_aligned
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.jobarchive.record import parts
from depalma.master.leader.context import LeaderContext
from depalma.master.state.commands import ForgetJobs
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import (
    DAY_S,
    MAX_OLD_TASKS,
    HistoryRule,
    beyond_count,
    due_jobs,
    ended_jobs,
    old_results,
)
from depalma.master.state.steps import BATCH

log = logging.getLogger(__name__)

#: How often jobs are trimmed, and how often it is checked whether that is worth doing earlier.
TRIM_S = 60.0
LOOK_S = 1.0
#: An early trim is worth it once `history_jobs` / _GROWN jobs have ended since the last one.
_GROWN = 10
#: Beyond `history_jobs` plus `history_jobs` / _SPARE finished jobs, they are forgotten even without being archived.
_SPARE = 5
_AT_ONCE = 500
#: A long search that has found no old results is not repeated for this long.
_ASK_AGAIN_S = 5.0
_TOO_MANY = "there were more finished jobs than history_jobs"
_TOO_LARGE = f"the jobs past history_days had more than {MAX_OLD_TASKS:,} tasks"


class JobRetention:
    """Forgets the jobs that state/queries/lasting_jobs.py finds due, and those whose room blobs/room.py needs."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        settings = context.config.settings
        self._rule = HistoryRule(settings.history_days, settings.history_jobs, settings.results_last)
        self._none_old_until_s = -inf  #: `next_to_go` does not search again before this time
        self._spared_until_s: dict[int, float] = {}  #: by job
        self._kept = settings.history_jobs  #: finished jobs after the last trim, at most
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
        context, rule = self._context, self._rule
        self._ended = 0
        ended = await in_slices(ended_jobs(context.state, rule))
        self._kept = min(len(ended.jobs), rule.most_jobs)
        due = await in_slices(due_jobs(ended, rule, context.wall()))
        waiting = await self._archive_and_forget(due.plain, ended.since)
        waiting += await self._archive_and_forget(due.too_large, ended.since, _TOO_LARGE)
        waiting += await self._archive_and_forget(due.too_many, ended.since, _TOO_MANY)
        self._log_waiting(waiting)
        if waiting:
            await self._forget_unarchived()

    def old_before(self) -> float:
        """Returns the time before which a job must have ended to be old; -inf if age alone deletes results."""
        return self._context.wall() - self._rule.days * DAY_S if self._rule.results_last else -inf

    async def next_to_go(self) -> list[Job]:
        """Returns the old finished jobs that may be deleted when the blob store needs room, the first to go first."""
        context = self._context
        if not self._rule.results_last or context.clock() < self._none_old_until_s:
            return []
        old = old_results(await in_slices(ended_jobs(context.state, self._rule)), self._rule, context.wall())
        if not old and len(context.state.jobs) > BATCH:  # Each task that waits for room asks every few seconds.
            self._none_old_until_s = context.clock() + _ASK_AGAIN_S
        return [job for job in old if not self._is_spared(job.id)]

    def spare(self, jobs: Iterable[int]) -> None:
        """Keeps these jobs from being deleted for room, for as long as an upload would wait for its job."""
        until_s = self._context.clock() + self._context.config.settings.blob_grace_s
        others = {job: at_s for job, at_s in self._spared_until_s.items() if self._is_spared(job)}
        self._spared_until_s = others | dict.fromkeys(jobs, until_s)

    def _is_spared(self, job: int) -> bool:
        return job in self._spared_until_s and self._context.clock() < self._spared_until_s[job]

    async def expire(self, jobs: list[Job], reason: str) -> bool:
        """Archives and forgets jobs whose room is needed. Returns whether any of them went."""
        old_before = self.old_before()
        self._log_waiting(await self._archive_and_forget(jobs, {job.id: old_before for job in jobs}, reason))
        return any(job.id not in self._context.state.jobs for job in jobs)

    async def _archive_and_forget(self, due: list[Job], ended_by: Mapping[int, float], reason: str = "") -> int:
        """Has the masters archive the jobs, and forgets those that a majority has. Returns how many have to wait.

        The archives may take seconds to answer. A job that was retried meanwhile ends after `ended_by`, and stays.
        """
        waiting = asked = 0
        for part in parts(due, _AT_ONCE):
            some = [job.id for job in part]
            archived = await self._context.archive.keep_on_majority(some)
            still_due = [job.id for job in part if job.finished_at is not None and job.finished_at <= ended_by[job.id]]
            await self._forget([job for job in still_due if job in archived], reason)
            waiting += len(some) - len(archived)
            asked += len(some)
            if waiting > _AT_ONCE:  # the archives accept nothing, so the rest waits too
                return waiting + len(due) - asked
        return waiting

    async def _forget_unarchived(self) -> None:
        """Forgets the finished jobs far beyond `history_jobs` without archiving them, to limit memory."""
        ended = await in_slices(ended_jobs(self._context.state, self._rule))
        most = self._rule.most_jobs + self._rule.most_jobs // _SPARE
        lost = [job.id for job in beyond_count(ended.jobs, ended, most)]
        if lost:
            log.warning("%d finished jobs are forgotten without being archived: memory comes first", len(lost))
        for start in range(0, len(lost), _AT_ONCE):
            some = lost[start : start + _AT_ONCE]
            await self._forget([job for job in some if job not in ended.lasting])
            await self._forget([job for job in some if job in ended.lasting], _TOO_MANY)

    async def _forget(self, jobs: list[int], reason: str = "") -> None:
        """Proposes to remove jobs from the state. A `reason` says why results go before their time, and is logged."""
        if not jobs:
            return
        context = self._context
        try:
            applied = await context.execute(ForgetJobs(tuple(jobs), context.wall(), reason))
        except (Rejected, NotLeader, OutcomeUnknown) as error:
            log.info("ForgetJobs: %s", error)
            return
        assert isinstance(applied.value, tuple | list)
        if reason and applied.value:
            log.warning("%s, so the results of these jobs were deleted: %s", reason, ", ".join(map(str, applied.value)))

    def _log_waiting(self, waiting: int) -> None:
        """Warns that jobs cannot be archived, once for each period in which that is so."""
        if waiting and not self._told:
            log.warning("%d finished jobs are not forgotten: no majority of masters can archive them", waiting)
        self._told = bool(waiting)
