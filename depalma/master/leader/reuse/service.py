"""Compares the tasks of jobs with `reuse` as soon as they could start, and proposes what it finds."""

from __future__ import annotations

import asyncio
import logging
import os

from depalma.common.back_off import pauses
from depalma.common.blob_files.errors import NoMajority
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.reuse.comparison import Comparer, due_tasks
from depalma.master.leader.reuse.contents import UNREADABLE
from depalma.master.leader.reuse.numbering import Numbering
from depalma.master.leader.reuse.stamps import NoHost
from depalma.master.state.cluster_state import Changes
from depalma.master.state.commands import ReuseTasks
from depalma.model.submission.reuse import KEY_BYTES

log = logging.getLogger(__name__)

#: The holders of an input may be reconnecting after a fail-over. Later, the rules for missing data take over.
_PATIENCE_S = 20.0
_PAUSES_S = (0.01, 1.0)
_NO_HOST_S = 2.0
_JOBS_AT_ONCE = 64


class ReuseService:
    """A new leader finds the uncompared tasks in the state, so nothing is lost with this one."""

    def __init__(self, context: LeaderContext, queries: AgentQueries) -> None:
        self._context = context
        self._queries = queries
        self.comparer = Comparer(context, queries)
        self._due: asyncio.Queue[int] = asyncio.Queue()
        self._busy: set[int] = set()  #: jobs that are in the queue, or are being compared

    def changed(self, changes: Changes) -> None:
        for job in changes.forgotten:
            if job.keys is not None:
                self.comparer.forget(job)
        for job_id in changes.jobs:
            self._note(job_id)

    def _note(self, job_id: int) -> None:
        job = self._context.state.jobs.get(job_id)
        if job is not None and job.keys is not None and job_id not in self._busy and job.awaits_keys:
            self._busy.add(job_id)
            self._due.put_nowait(job_id)

    async def run(self) -> None:
        """Works until it is cancelled. Jobs are compared side by side, so that a slow input delays no other."""
        self.comparer = Comparer(self._context, self._queries)  # Other leaders have added keys.
        self._due, self._busy = asyncio.Queue(), set()
        for job_id in self._context.state.jobs:
            self._note(job_id)
        async with asyncio.TaskGroup() as workers:
            for _ in range(_JOBS_AT_ONCE):
                workers.create_task(self._work())

    async def _work(self) -> None:
        while True:
            job_id = await self._due.get()
            try:
                await self._compare_all(job_id)
                self._busy.discard(job_id)
            except NoHost:  # That may last for days, during which this worker serves other jobs.
                asyncio.get_running_loop().call_later(_NO_HOST_S, self._due.put_nowait, job_id)

    async def _compare_all(self, job_id: int) -> None:
        """Returns when a job has no queued task without a key. Errors: NoHost."""
        context, pauses_s, began_s = self._context, pauses(*_PAUSES_S), self._context.clock()
        numbering = None
        while (job := context.state.jobs.get(job_id)) is not None and job.awaits_keys:
            if numbering is None or numbering.given.job is not job:
                numbering = self.comparer.numbering_of(context.state.jobs, job)
            try:
                command = await self._comparison(numbering, is_patient=context.clock() < began_s + _PATIENCE_S)
                await context.execute(command)
                self.comparer.remember(job, command)
            except NoHost:
                raise
            except (Rejected, NotLeader, OutcomeUnknown, NoMajority, *UNREADABLE) as error:
                log.info("comparing job %d with earlier ones: %s", job_id, error)
                numbering = None
                await asyncio.sleep(next(pauses_s))

    async def _comparison(self, numbering: Numbering, *, is_patient: bool) -> ReuseTasks:
        job = numbering.given.job
        tasks = due_tasks(job)
        try:
            return await self.comparer.compare(numbering, tasks)
        except UNREADABLE as error:
            if is_patient or isinstance(error, NoHost):
                raise
            log.warning("tasks of job %d run, since what they are given cannot be read: %s", job.id, error)
            return ReuseTasks(job.id, tuple(tasks), os.urandom(KEY_BYTES * len(tasks)), (), self._context.wall())
