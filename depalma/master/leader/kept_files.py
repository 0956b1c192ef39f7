"""Stores the files that ended tasks of kept jobs have left on their hosts.

A task that succeeds while its job is kept has stored them itself (agent/core/attempt_book.py). This is for the others:
those that ended before `set --keep` reached their host, and those that did not succeed. What is still to be done
follows from the state, so a new leader goes on.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass, field

from depalma.common.blob_files.errors import BadBlob, NoMajority, UnknownBlob
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.blobs.service import BlobService
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.job_packing import pack_left_files
from depalma.master.state.commands import StoreLeftFiles
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import UnstoredFiles, stores_left_files, unstored_files
from depalma.master.state.steps import BATCH
from depalma.model import Payload
from depalma.model.protocols.blobs import FILES_GONE, POLL_S, LeftBy

log = logging.getLogger(__name__)

#: Tasks whose files are stored at the same time, of all jobs together.
_AT_ONCE = 8
#: After an error that may pass, such as a full store or a host that is off. Each try packs the files anew.
_AGAIN_S = 60.0
_PAUSE_S = 0.1


@dataclass
class _Work:
    """How far the files of one job are."""

    rows: int = 0  #: of its completions, that have been examined
    problems: dict[int, str] = field(default_factory=dict)  #: by task
    task: asyncio.Task[None] | None = None
    next_try: asyncio.TimerHandle | None = None


class KeptFiles:
    """The leader's service. `on_end` is told of each piece of work that has ended, and reports its exception."""

    def __init__(self, context: LeaderContext, on_end: Callable[[asyncio.Task[None]], None]) -> None:
        self._context = context
        self._on_end = on_end
        self._works: dict[int, _Work] = {}
        self._turns = asyncio.Semaphore(_AT_ONCE)
        self._has_ended = False

    def changed(self, job_id: int) -> None:
        """Begins or stops to store the files of a job. A new leader calls this for all jobs."""
        job = self._context.state.jobs.get(job_id)
        if job is None or self._has_ended or not stores_left_files(job):
            self._stop(job_id)
            return
        work = self._works.setdefault(job_id, _Work())
        if work.rows < job.done.rows and not self.is_storing(job_id):
            work.task = asyncio.create_task(self._store_all(job, work), name=f"kept files of job {job_id}")
            work.task.add_done_callback(self._on_end)

    def try_again(self, job_id: int) -> None:
        """Tries once more what could not be stored of a job."""
        if (work := self._works.get(job_id)) and work.problems:
            work.rows = 0
        self.changed(job_id)

    def is_storing(self, job_id: int) -> bool:
        """Returns whether files of a job are being stored, or may be so by the next leader."""
        work = self._works.get(job_id)
        return self._has_ended or (work is not None and work.task is not None and not work.task.done())

    async def wait(self, job_ids: list[int]) -> None:
        """Waits for at most POLL_S until the files of these jobs are stored, or have failed."""
        if tasks := [work.task for work in map(self._works.get, job_ids) if work and work.task]:
            await asyncio.wait(tasks, timeout=POLL_S)

    def problem(self, job_id: int) -> str:
        """Returns why files of a job are not stored; empty if none have failed."""
        work = self._works.get(job_id)
        if work is None or not work.problems:
            return ""
        task, others = min(work.problems), len(work.problems) - 1
        whose = f"task {job_id}.{task}" + f" and {others:,} more" * bool(others)
        return f"the files of {whose} cannot be stored: {work.problems[task]}"

    def end(self) -> None:
        """Stops all work."""
        self._has_ended = True
        for job_id in list(self._works):
            self._stop(job_id)

    def _stop(self, job_id: int) -> None:
        if work := self._works.pop(job_id, None):
            for pending in (work.task, work.next_try):
                if pending is not None:
                    pending.cancel()

    async def _store_all(self, job: Job, work: _Work) -> None:
        """Stores the files of the tasks that have not been examined, including those that end meanwhile."""
        while work.rows < job.done.rows:
            if not work.rows:
                work.problems.clear()
            start, work.rows = work.rows, min(work.rows + BATCH, job.done.rows)
            await asyncio.gather(*(self._store(job, one, work) for one in unstored_files(job, start, work.rows)))
            await asyncio.sleep(0)

    async def _store(self, job: Job, left: UnstoredFiles, work: _Work) -> None:
        """Stores the files of one task, or notes why that has failed."""
        context, attempt = self._context, (job.id, left.task, left.attempt)
        try:
            async with self._turns:
                archive = await _durable_archive(context.blobs, left.host, LeftBy(attempt, "."))
                await context.execute(StoreLeftFiles(attempt, archive, context.wall()))
        except Rejected as error:  # The task runs again, or the job is no longer kept.
            log.info("StoreLeftFiles: %s", error)
        except (BadBlob, UnknownBlob, NoMajority, NotLeader, OutcomeUnknown, OSError) as error:
            log.warning("the files of task %d.%d of a kept job cannot be stored: %s", job.id, left.task, error)
            work.problems[left.task] = str(error)
            if getattr(error, "code", "") != FILES_GONE:
                if work.next_try is not None:
                    work.next_try.cancel()
                work.next_try = asyncio.get_running_loop().call_later(_AGAIN_S, self.try_again, job.id)
            elif not left.is_beyond_keeping:  # Otherwise every later backup would fail for want of these files.
                with contextlib.suppress(Rejected, NotLeader, OutcomeUnknown):
                    await context.execute(StoreLeftFiles(attempt, None, context.wall()))


async def _durable_archive(blobs: BlobService, host: str, left: LeftBy) -> Payload:
    """Has a host pack what an attempt has left, and makes that durable. Errors: BadBlob, UnknownBlob, NoMajority."""
    while True:
        packed = await pack_left_files(blobs.hosts, host, [left])
        if not packed.pending:
            break
        await asyncio.sleep(_PAUSE_S)
    copying = asyncio.create_task(blobs.ensure_majority(packed.digest))
    try:
        while not (await asyncio.wait([copying], timeout=POLL_S))[0]:
            await pack_left_files(blobs.hosts, host, [left])  # The host protects the archive while it is asked for.
        await copying
    finally:
        copying.cancel()
    return Payload(digest=packed.digest, size_bytes=packed.size_bytes)
