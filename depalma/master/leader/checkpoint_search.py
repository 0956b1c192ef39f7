"""After a restore, gives each task the highest version of its checkpoint that can be had (docs/adr/0066).

A backup names checkpoints that were superseded and deleted long ago. Newer versions lie on hosts, each with a note of
its commit, but the hosts come back one by one, and some stay off for weeks. So jobs with checkpoints wait a minute for
hosts, and then each task adopts the highest version whose archives can be read. The search is repeated whenever hosts
or masters come or go, and by each new leader, while the hold on deletions lasts. Choosing the most recent version was
rejected: one step from the backup's version would beat a day's work on a late host.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable
from math import inf

from depalma.common.event_loop import in_slices, sleep_aligned
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import Rejected
from depalma.master.blobs.cached_copies import CachedCopies
from depalma.master.blobs.service import BadBlob, NoMajority, UnknownBlob
from depalma.master.leader.context import LeaderContext
from depalma.master.scheduler.pauses import ALL_TASKS, Pauses
from depalma.master.state.commands import AdoptCheckpoints
from depalma.master.state.handlers.found_checkpoints import can_adopt
from depalma.master.state.jobs import Job
from depalma.master.state.queries.noted_versions import WholeVersion, job_of, own_number, whole_versions
from depalma.master.state.queue.gangs import committing_members
from depalma.master.state.resumption import KEPT_VERSIONS
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import COMMIT, HOLD_S, CommitNote
from depalma.model.data.digests import is_chunked, where_it_may_be
from depalma.model.protocols.blobs import UploadCommit

log = logging.getLogger(__name__)

#: After the first host is back, jobs with checkpoints wait so long for the others.
_AWAIT_HOSTS_S = 60.0
_UPLOAD_S = 10.0
_AFTER_FAILURE_S = 2.0
_MASTERS_EVERY_S = _REVIEW_EVERY_S = 5.0
_PASSING_ERRORS = (BadBlob, UnknownBlob, NoMajority, OSError, NotLeader, OutcomeUnknown, Rejected)

_Gang = tuple[int, int]  #: a job, and the first of the tasks that commit together


class CheckpointSearch:
    """The search of one leader. It does nothing in a cluster that was not restored lately."""

    def __init__(self, context: LeaderContext, pauses: Pauses) -> None:
        self._context = context
        self._pauses = pauses
        self.paused_jobs: set[int] = set()
        self._missed: set[tuple[_Gang, str]] = set()  #: the archives that attempts could not get
        self._masters: set[str] = set()  #: the others that answer; a late one may bring the only copy of a version
        self._searched: object = None  #: the circumstances of the last search that had no error

    def _is_within(self, seconds: float) -> bool:
        """Returns whether the state was restored from a backup less than this many seconds ago."""
        restore = self._context.state.restore
        return restore is not None and self._context.wall() < restore.after(seconds)

    def _circumstances(self) -> object:
        """Returns a value that changes whenever another search might find more, as when a host or a master comes."""
        state, links = self._context.state, set(self._context.blobs.hosts.connected())
        return links, self._masters, set(state.hosts), len(self._missed)

    def absent_hosts(self) -> list[str]:
        """Returns the hosts that have not listed their checkpoints since a recent restore, and so may bring more."""
        return self._context.blobs.restore_hold.absent_hosts() if self._is_within(HOLD_S) else []

    def may_find_more(self) -> bool:
        """Returns whether it is too early after a restore to call a checkpoint lost.

        That is so if a host is still absent, or something has changed since the last complete search.
        """
        return self._is_within(HOLD_S) and (self._searched != self._circumstances() or bool(self.absent_hosts()))

    def reason(self) -> str:
        """Returns why a job waits for the search, as the rest of a sentence about the job."""
        waits = "waits for its checkpoint, whose newest version is looked for after a restore"
        return f"{waits}; {where_it_may_be(absent)}" if (absent := self.absent_hosts()) else waits

    def note_missing(self, job: Job, index: int, digest: str) -> None:
        """Notes that an attempt could not get its checkpoint, so that the search may fall back to a lower version."""
        if self._is_within(HOLD_S):
            self._missed.add(((job.id, committing_members(job, index)[0]), digest))

    def begin(self) -> None:
        """After a recent restore, pauses the backup's jobs with checkpoints until newer versions were searched.

        They would otherwise resume from the backup's outdated versions. Call it before anything is dispatched.
        """
        state = self._context.state
        if state.restore is not None and self._is_within(_AWAIT_HOSTS_S):
            for job in state.jobs.values():
                if job.id < state.restore.first_job and job.spec.checkpoint and not job.is_final:
                    self.paused_jobs.add(job.id)
                    self._pauses.pause_task(job.id, ALL_TASKS, until_s=inf)

    async def run(self) -> None:
        """Searches for newer checkpoints for `HOLD_S` after a restore, the time in which older data is not deleted.

        The search is repeated when machines come or go, and the paused jobs are released once waiting cannot help or
        has lasted too long. Hosts are also told which cached blobs they must not evict.
        """
        ask_masters_s = review_s = -inf
        cached_copies = CachedCopies(self._context.blobs)
        while self._is_within(HOLD_S):
            if self._context.clock() >= ask_masters_s:
                self._masters = await self._context.blobs.answering_masters()
                ask_masters_s = self._context.clock() + _MASTERS_EVERY_S
            circumstances, links = self._circumstances(), self._context.blobs.hosts.connected()
            has_changed = circumstances != self._searched
            if has_changed:
                if await self._search():
                    self._searched = circumstances
                else:
                    await asyncio.sleep(_AFTER_FAILURE_S)
            if not (self._is_within(_AWAIT_HOSTS_S) and self.may_find_more()):
                self._end_pauses()
            if has_changed or (self._context.clock() >= review_s and not cached_copies.is_settled):
                await cached_copies.review(links)
                review_s = self._context.clock() + _REVIEW_EVERY_S
            await sleep_aligned()
        self._end_pauses()
        await cached_copies.end()

    def _end_pauses(self) -> None:
        """Lets the jobs start that `begin` has held back for the search."""
        while self.paused_jobs:
            self._pauses.pause_task(self.paused_jobs.pop(), ALL_TASKS, until_s=-inf)

    async def _search(self) -> bool:
        """Asks all machines for their checkpoints, and has tasks adopt the best.

        Returns False if a step must be retried.
        """
        hold = self._context.blobs.restore_hold
        is_complete = await hold.ask_hosts()
        is_complete &= await _succeeds(hold.ask_followers())
        for gang, notes in (await in_slices(self._notes_by_gang())).items():
            is_complete &= await _succeeds(self._adopt_highest(gang, notes))
        for digest in await self._wanted_on_masters():
            is_complete &= await _succeeds(self._obtain(digest))
        return is_complete

    async def _wanted_on_masters(self) -> list[str]:
        """Returns the small archives that the backup names but lacks, and those that an administrator may download."""
        blobs = self._context.blobs
        wanted = {note.digest for note in blobs.restore_hold.notes()} & await blobs.referenced.scan()
        wanted.update(note.digest for note in await in_slices(blobs.restore_hold.unused_notes()))
        return [digest for digest in wanted if not is_chunked(digest) and not blobs.has(digest)]

    def _notes_by_gang(self) -> Steps[dict[_Gang, list[CommitNote]]]:
        """Groups the hosts' commit notes by the tasks that commit together.

        Tasks that missed an archive are included.
        """
        found: dict[_Gang, list[CommitNote]] = {gang: [] for gang, _ in self._missed}
        for note in self._context.blobs.restore_hold.notes():
            if job := job_of(self._context.state, note):
                found.setdefault((job.id, committing_members(job, note.task)[0]), []).append(note)
            yield
        return found

    async def _adopt_highest(self, gang: _Gang, notes: list[CommitNote]) -> None:
        """Proposes the highest readable versions of a gang's checkpoint, if they beat the one that the state has.

        If the state's version is lost, any version beats it.
        """
        await asyncio.sleep(0)  # There may be thousands of tasks with nothing to wait for.
        job, index = self._context.state.jobs.get(gang[0]), gang[1]
        if job is None or not can_adopt(job, index):
            return
        known, versions = job.checkpoint_number(index), whole_versions(job, index, notes)
        to_beat = 0 if await self._has_lost_current(job, index) else known
        if not own_number(job, index) and all(note.version <= known for note in notes):
            # The task has inherited from a job that got further after the restore. Its own work still comes first.
            versions, to_beat = [version for version in versions if version[0] in notes], 0
        chosen: list[WholeVersion] = []
        for version in versions:
            if not chosen and version[0].version <= to_beat:
                break
            # The newest two are kept, and the last commit.
            is_commit = [each[0].origin in ("", COMMIT) for each in (*chosen, version)]
            if len(chosen) >= KEPT_VERSIONS - 1 and (any(is_commit[:-1]) or not is_commit[-1]):
                continue
            digests = [note.digest for note in version] + [files.digest for files in version[0].ranks]
            if all([await self._obtain(digest) for digest in digests]):
                chosen.append(version)
        if chosen:
            await self._context.execute(AdoptCheckpoints(job.id, index, known, tuple(chosen), self._context.wall()))
            log.info("task %d.%d goes on from version %d instead of %d", job.id, index, chosen[0][0].version, known)

    async def _has_lost_current(self, job: Job, index: int) -> bool:
        """Returns whether the checkpoint that a task would resume from is lost.

        That is so if an attempt could not get its archive, no machine has it, and no host is absent. An archive that is
        found is made readable on the way.
        """
        resumption, members = job.resumption, committing_members(job, index)
        current = [digest for member in members for digest in resumption.digests_for(member)] if resumption else []
        obtained = [await self._obtain(digest) for digest in current if ((job.id, index), digest) in self._missed]
        return not all(obtained) and not self.absent_hosts()

    async def _obtain(self, digest: str) -> bool:
        """Returns whether a checkpoint's archive can be read from some machine.

        A small archive is first copied to the masters, since hosts serve only chunked blobs. A large one gets its
        further copies by the usual repairs, once the state names it.
        """
        blobs = self._context.blobs
        holders = blobs.hosts.holders(digest)
        if is_chunked(digest):
            blobs.freeing.note_read(digest)
            return bool(holders) or not await blobs.on_no_master({digest})
        if await blobs.on_no_master({digest}):
            if not holders:
                return False
            holder = random.choice(holders)  # After a failure, another gets its turn.
            await holder.call(UploadCommit(digest), _UPLOAD_S)
        await blobs.ensure_majority(digest)
        return True


async def _succeeds(step: Awaitable[object]) -> bool:
    """Awaits a step of the search; returns False after a transient error, which is logged."""
    try:
        await step
    except _PASSING_ERRORS as error:
        log.info("the search for checkpoints will be repeated: %s", error)
        return False
    return True
