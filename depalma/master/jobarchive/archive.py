"""`JobArchive`: stores the finished jobs that the state forgets, answers queries, and deletes the oldest.

The replicated state is in every master's memory and cannot hold a year of jobs, yet no job may be lost when it moves
from there into a file that is not replicated. So the leader proposes to forget only jobs that a majority of masters has
on disk (`keep_on_majority`). The other masters write them when they apply that log command (`take`), or fetch them
later (replication.py). Archiving each job as it ends was rejected because it would delay every result,
and a database server because it would have to fail over too (docs/adr/0014).

Call all methods on the event loop's thread. The state is read in slices of 1 ms; packing and disk access run in
threads.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from depalma.common.event_loop import Slices, sleep_aligned
from depalma.master.blobs.service import BlobService
from depalma.master.jobarchive import record as records
from depalma.master.jobarchive.arguments import ArgumentReader, results_to_archive
from depalma.master.jobarchive.curve_collector import CurveCollector, CurveSource
from depalma.master.jobarchive.curves import CurveArchive
from depalma.master.jobarchive.database import Database, Dropped
from depalma.master.jobarchive.files import BALLAST_BYTES, ArchiveFile, ArchivePaused
from depalma.master.jobarchive.matches import ArchivedMatches, archived_matches
from depalma.master.jobarchive.peers import Peers, kept_by_peers
from depalma.master.jobarchive.ranges import Range, count, shown, without
from depalma.master.jobarchive.record import BadRecord, RawRecord, Record, parts
from depalma.master.jobarchive.replication import ReplicatedStore
from depalma.master.jobarchive.results import JobResults
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment
from depalma.master.state.queries.job_matches import JobQuery, JobSearch
from depalma.master.state.snapshot.new_cluster import were_skipped
from depalma.model import JobView
from depalma.model.api.accounting import JobUse
from depalma.model.attempts.ports import ALL_USERS

__all__ = ["ArchiveLimits", "ArchivePaused", "JobArchive", "JobQuery"]

log = logging.getLogger(__name__)

DAY_S = 86_400.0
#: How often limits are checked.
ROUND_S = 5.0
_WRITE_AT_ONCE = 200
#: Jobs are read from the state for this long at once; then other work runs for as long.
_SLICE_S = 0.001
#: Unpacked jobs that are cached: listing tasks takes several requests for the same job.
_UNPACKED = 2
#: How long a query waits for jobs that were just forgotten to be written.
_SETTLE_S = 1.0
#: How long a batch of records waits for arguments that other machines have, and for how long a job whose arguments
#: cannot be read is put off. After that it is archived without them.
_FETCH_S = 5.0
_PUT_OFF_S = 600.0


class ArchiveLimits(Struct, frozen=True):
    """How much is kept. `days` 0: there is no archive."""

    days: float
    size_bytes: int


class ArchiveStatus(Struct, frozen=True, kw_only=True):
    """The state of one master's archive."""

    master: str
    jobs: int
    size_bytes: int
    dropped_before: float | None  #: some jobs that ended before are no longer kept; None = nothing was deleted
    missing: int  #: finished jobs that are in no reachable archive
    problem: str = ""


class JobArchive(ReplicatedStore):
    """One master's archive of finished jobs.

    `state` returns the present state. `dispose` gets forgotten jobs once they are written, to free their memory.
    `blobs` has the arguments that are too large for the state, and `hosts` have the curves.
    """

    NAME = "archive of jobs"
    COMPARE_S = 3600.0  # Each master archives all jobs by itself.

    def __init__(
        self,
        master_id: str,
        directory: Path,
        limits: ArchiveLimits,
        state: Callable[[], ClusterState],
        peers: Peers,
        dispose: Callable[[list[Job]], None],
        *,
        blobs: BlobService | None = None,
        hosts: CurveSource | None = None,
        wall: Callable[[], float] = time.time,
        reserve_bytes: int = BALLAST_BYTES,
    ) -> None:
        self.master_id = master_id
        self.limits = limits
        self._why = (f"archive_days {limits.days:g}", f"archive_bytes {limits.size_bytes}")
        self._state = state
        self._dispose = dispose
        self._blobs = blobs
        self._put_off_at: dict[int, float] = {}  #: by job: when its arguments were first found unreadable
        self._wall = wall
        self._file = ArchiveFile(directory, Database, on_new=self.suspect, reserve_bytes=reserve_bytes)
        super().__init__(self._file, peers)
        self._known_state = state()  #: installing a snapshot makes a new object, and may skip forgotten jobs
        self._missing: list[Range] = []  #: jobs that no reachable master has
        self._may_have_gaps = True  #: whether jobs may have been missed since the last search for gaps
        self.curves = CurveArchive(directory, peers, wall, reserve_bytes)
        self._collector = CurveCollector(self.curves, state, hosts) if hosts else None
        self._forgotten: list[Job] = []  #: dropped from the state, and waiting to be written
        self._wake = asyncio.Event()
        self._settled = asyncio.Event()  #: set while no forgotten job waits to be written
        self._settled.set()
        self._storing = asyncio.Lock()
        self._unpacked: OrderedDict[int, Job] = OrderedDict()
        self._dropped = Dropped()
        self._jobs = self._size_bytes = 0
        self._counted = False  #: whether `_jobs` is right without counting the rows again

    @property
    def enabled(self) -> bool:
        """Whether there is an archive."""
        return self.limits.days > 0

    def _is_empty(self) -> bool:
        """Returns whether no job was ever forgotten, in which case the file need not be created."""
        state = self._state()
        return len(state.jobs) >= state.next_job - 1 and not self._file.path.exists()

    # ------------------------------------------------------------ storing

    def take(self, jobs: list[Job]) -> None:
        """Queues jobs that the state has just forgotten for writing to the archive, and empties the given list.

        The jobs' memory is freed once they are written, or at once if there is no archive.
        """
        if not jobs:
            return
        if not self.enabled:
            self._dispose(jobs)
            return
        self._forgotten += jobs
        jobs.clear()
        self._settled.clear()
        self._wake.set()

    async def keep(self, jobs: Sequence[int]) -> set[int]:
        """Writes finished jobs of the state to disk; returns the ids of those that are archived.

        Jobs that are too old to be kept count as archived. Errors: ArchivePaused.
        """
        state = self._state()
        found = [state.jobs[job] for job in jobs if job in state.jobs]
        return await self._store([job for job in found if job.is_final])

    async def keep_on_majority(self, jobs: Sequence[int]) -> set[int]:
        """Asks all masters to archive the jobs; returns those that a majority has archived."""
        if not self.enabled:
            return set(jobs)
        if self._collector is not None:
            known = self._state().jobs
            with suppress(ArchivePaused):  # It was logged when the pause began.
                await self._collector.collect([known[job] for job in jobs if job in known], is_last_chance=True)

        async def here() -> set[int]:
            try:
                return await self.keep(jobs)
            except ArchivePaused:
                return set()

        own, there = await asyncio.gather(here(), kept_by_peers(self._peers, jobs))
        there.update(own)
        majority = (len(self._peers.peers()) + 1) // 2 + 1
        return {job for job in jobs if there[job] >= majority}

    async def _store(self, jobs: Sequence[Job]) -> set[int]:
        """Writes the jobs that the file lacks, and returns the ids of all that now count as archived.

        Jobs that are too old to be kept count as archived. Jobs that run again, or that are put off, do not.

        Errors: ArchivePaused.
        """
        if not self.enabled:
            return {job.id for job in jobs}
        oldest = self._wall() - self.limits.days * DAY_S
        old = {job.id: job.finished_at or 0.0 for job in jobs if (job.finished_at or 0.0) < oldest}
        ids = set(old)
        wanted = [job for job in jobs if job.id not in old]
        async with self._storing:
            if old:
                dropped_now = Dropped(max(old), max(old.values()), self._why[0])
                await self._file.tidy(partial(Database.note_dropped, dropped=dropped_now))
            known = await self._file.read(partial(_ends_and_readers, [job.id for job in wanted]))
            # A record is out of date if its job was retried, and so has a new end time, or has got other readers.
            fresh = [job for job in wanted if known.get(job.id) != (job.finished_at, job.spec.readers)]
            ids.update({job.id for job in wanted} - {job.id for job in fresh})
            for part in parts(fresh, _WRITE_AT_ONCE):
                batch = await self._raw(part)
                results = await self._results_of(part)
                batch = [raw for raw in batch if raw.id in results]
                await self._file.write(partial(_pack_into, batch, results))
                for raw in batch:
                    self._unpacked.pop(raw.id, None)
                    self._jobs += raw.id not in known
                ids.update(raw.id for raw in batch)
        return ids

    async def _results_of(self, jobs: Sequence[Job]) -> dict[int, JobResults]:
        """Returns the last reported values and the arguments of the jobs' tasks, by job id.

        A job that was retried meanwhile is left out. So is, for up to _PUT_OFF_S, a job of the state whose arguments
        cannot be read yet.
        """
        reader, slices, found = ArgumentReader(self._blobs, _FETCH_S), Slices(), {}
        for job in jobs:
            await slices.pause_if_due()
            finished_at = job.finished_at
            results = await results_to_archive(job, reader)
            if job.id in reader.unread_jobs:
                waited_s = self._wall() - self._put_off_at.setdefault(job.id, self._wall())
                if job.id in self._state().jobs and waited_s < _PUT_OFF_S:
                    continue
                log.warning("job %d is archived without some arguments, which cannot be read", job.id)
            self._put_off_at.pop(job.id, None)
            if job.is_final and job.finished_at == finished_at:
                found[job.id] = results
        return found

    async def _raw(self, jobs: Sequence[Job]) -> list[RawRecord]:
        """Copies finished jobs out of the state, so that a thread can pack them. Jobs retried meanwhile are left out.

        After each _SLICE_S of copying it sleeps for as long, so that it does not block the event loop.
        """
        found = []
        begin_s = time.monotonic()
        for job in jobs:
            taking = records.take(job)
            while True:
                try:
                    next(taking)
                except StopIteration as done:
                    raw = done.value
                    break
                finally:
                    if time.monotonic() - begin_s > _SLICE_S:
                        await asyncio.sleep(_SLICE_S)
                        begin_s = time.monotonic()
            if raw is not None:
                found.append(raw)
        return found

    # ------------------------------------------------------------ in the background

    async def run(self) -> None:
        """Writes forgotten jobs, fetches missed ones and deletes old ones, and the same for curves, until cancelled."""
        if not self.enabled:
            return
        async with asyncio.TaskGroup() as group:
            for work in (self.replicate, self._keep_jobs, self.curves.replicate, self._keep_curves):
                group.create_task(work())

    async def _keep_jobs(self) -> None:
        while True:
            await self._write_forgotten()
            if self._known_state is not self._state():
                self._known_state = self._state()
                self.suspect()
            # Fetching comes first, also at the start: no id below a deleted one is fetched any more.
            if not self._is_empty() and not self._comparing.locked():
                with suppress(ArchivePaused):  # It was logged when the pause began.
                    await self._trim()
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_S):
                    await self._wake.wait()
            self._wake.clear()

    async def _keep_curves(self) -> None:
        """Copies new curves from the hosts, and deletes the oldest."""
        while True:
            await sleep_aligned(ROUND_S)
            with suppress(ArchivePaused):  # It was logged when the pause began.
                await self.curves.trim(self._wall() - self.limits.days * DAY_S, self.limits.size_bytes // 2)
                if self._collector is not None:
                    await self._collector.collect_new()

    async def close(self) -> None:
        """Writes the remaining jobs and closes the file."""
        if self.enabled:
            await self._write_forgotten()
        await self._file.close()
        await self.curves.close()

    async def _write_forgotten(self) -> None:
        """Writes the jobs that `take` has queued, and frees them even if the archive is paused."""
        while self._forgotten:
            jobs, self._forgotten = self._forgotten, []
            try:
                await self._store(jobs)
            except ArchivePaused:
                # They must not accumulate in memory; a majority of masters archived them before they were forgotten.
                log.warning("%d finished jobs were forgotten while the archive is paused", len(jobs))
                self.suspect()
            self._dispose(jobs)
        self._settled.set()

    def suspect(self) -> None:
        """Has missed jobs fetched, and those reported that no master has."""
        super().suspect()
        self._may_have_gaps = True

    async def _prepare(self) -> None:
        await self._settle()

    async def _wanted(self, pieces: list[int]) -> list[int]:
        """Returns the jobs that the state has forgotten. Those up to the highest that was deleted do not come back."""
        dropped, state = await self._file.read(Database.dropped), self._state()
        return [job for job in pieces if dropped.job < job < state.next_job and job not in state.jobs]

    async def _after_comparing(self, failed: Collection[str]) -> None:
        self._unpacked.clear()  # A record may have been replaced.
        if (self._may_have_gaps or self._missing) and not self._is_empty():
            with suppress(ArchivePaused):  # It was logged when the pause began.
                missing = await self._gaps()
                if missing and missing != self._missing and not failed:
                    log.warning("%d finished jobs are in no archive: ids %s", count(missing), shown(missing))
                self._missing, self._may_have_gaps = missing, self._is_suspect
        self._counted = False
        self._wake.set()

    async def _gaps(self) -> list[Range]:
        """Returns the jobs that are in neither the state nor the file. Ids are consecutive, so each is noticed."""
        while not self._settled.is_set():
            await self._settled.wait()
        state = self._state()
        live, last = list(state.jobs), state.next_job - 1

        def look(database: Database) -> list[Range]:
            first = database.dropped().job + 1
            return without(database.gaps(first, last), live) if first <= last else []

        return [gap for gap in await self._file.tidy(look) if not were_skipped(*gap)]

    async def _trim(self) -> None:
        """Deletes jobs until the limits hold, and updates the figures that `status` reports."""
        limits, why = self.limits, self._why
        oldest = self._wall() - limits.days * DAY_S

        def look(database: Database) -> tuple[bool, Dropped, int, int]:
            """Deletes one batch of old jobs.

            Returns whether there were any, all deletions so far, the number of jobs (-1: not recounted) and the size.
            """
            more = database.trim(oldest, limits.size_bytes - self.curves.size_bytes, why)
            jobs = -1 if self._counted and not more else database.count()
            return more, database.dropped(), jobs, database.used_bytes()

        more = True
        while more:
            more, self._dropped, jobs, self._size_bytes = await self._file.tidy(look)
            if jobs >= 0:
                self._jobs, self._counted = jobs, True

    # ------------------------------------------------------------ queries

    async def job(self, job: int) -> Job | None:
        """Returns the job as it was when it was forgotten, for the views of the state; None if it is not archived.

        Errors: ArchivePaused.
        """
        if not self.enabled:
            return None
        if job in self._unpacked:
            self._unpacked.move_to_end(job)
            return self._job_with_lasting_readers(self._unpacked[job])
        await self._settle()

        def look(database: Database) -> Job | None:
            detail = database.detail(job)
            return None if detail is None else records.unpack(detail)

        try:
            found = await self._file.read(look)
        except BadRecord as error:
            await self._drop_damaged(job, error)
            return None
        if found is not None:
            self._unpacked[job] = found
            if len(self._unpacked) > _UNPACKED:
                self._unpacked.popitem(last=False)
        return found and self._job_with_lasting_readers(found)

    def _lasting_readers(self, readers: tuple[str, ...], finished_at: float | None) -> tuple[str, ...]:
        """Returns those readers of an archived job who have been users since it ended.

        Records never change, so they still name a removed user. Whoever gets that name later is somebody else.
        """
        users, end = self._state().users.by_name, finished_at or 0.0
        return tuple(name for name in readers if name == ALL_USERS or (name in users and users[name].created_at <= end))

    def _job_with_lasting_readers(self, job: Job) -> Job:
        job.change_spec({"readers": self._lasting_readers(job.spec.readers, job.finished_at)})
        return job

    def _with_lasting_readers[T: (JobView, JobResults)](self, job: T) -> T:
        return replace(job, readers=self._lasting_readers(job.readers, job.finished_at)) if job.readers else job

    async def results(self, jobs: Sequence[int]) -> dict[int, JobResults]:
        """Returns the arguments and last values of those of the jobs that are here. Errors: ArchivePaused."""
        if not jobs or not self.enabled:
            return {}
        await self._settle()
        found: dict[int, JobResults] = {}
        bad: dict[int, Exception] = {}

        def look(database: Database) -> None:
            for job, detail in database.details(jobs):
                try:
                    found[job] = records.read_results(detail)
                except BadRecord as error:
                    bad[job] = error

        await self._file.read(look)
        for job, error in bad.items():
            await self._drop_damaged(job, error)
        return {job: self._with_lasting_readers(results) for job, results in found.items()}

    async def views(self, wanted: JobQuery, before: int, limit: int) -> tuple[list[JobView], int]:
        """Returns jobs, newest first, and the lowest id that was searched (0: all). Errors: ArchivePaused."""
        views, looked_to = await self._search(wanted, before, limit, records.view)
        return list(map(self._with_lasting_readers, views)), looked_to

    async def uses(self, wanted: JobQuery, before: int, limit: int) -> tuple[list[JobUse], int]:
        """Returns accounting rows, newest first, and the lowest id that was searched (0: all).

        Errors: ArchivePaused.
        """
        return await self._search(wanted, before, limit, records.use)

    async def matches(self, wanted: JobSearch) -> ArchivedMatches:
        """Returns the jobs that match a search and are not in the state. Errors: ArchivePaused."""
        if not self.enabled or self._is_empty():
            return ArchivedMatches()
        await self._settle()
        return await archived_matches(wanted, set(self._state().jobs), self._file)

    async def views_of(self, jobs: Sequence[int]) -> list[JobView]:
        """Returns the views of those of the jobs that are in the archive. Errors: ArchivePaused."""
        if not jobs:
            return []
        views = await self._file.read(lambda database: list(_shown(database.heads(jobs), records.view, {})))
        return list(map(self._with_lasting_readers, views))

    async def unfinished_at(self, at: float, limit: int) -> list[Job]:
        """Returns up to `limit` jobs that may have had a task running at a moment. Errors: ArchivePaused."""
        if not self.enabled or self._is_empty():
            return []
        await self._settle()
        ids = await self._file.read(lambda database: database.unfinished_at(at, limit))
        return [job for each in ids if (job := await self.job(each)) is not None]

    async def _search[T](
        self, wanted: JobQuery, before: int, limit: int, show: Callable[[Record], T]
    ) -> tuple[list[T], int]:
        """Returns matching jobs as `show` converts them, and the lowest id that was searched. Drops damaged records."""
        if not self.enabled or self._is_empty():
            return [], 0
        await self._settle()
        # A file that was copied from another cluster may have ids that this one has not reached yet.
        before = min(before, self._state().next_job)
        bad: dict[int, Exception] = {}

        def look(database: Database) -> tuple[list[T], int]:
            page = database.search(wanted, before, limit)
            return list(_shown(page.records, show, bad)), page.looked_to

        found = await self._file.read(look)
        for job, error in bad.items():
            await self._drop_damaged(job, error)
        return found

    async def _settle(self) -> None:
        """Waits briefly until forgotten jobs are written, as until then they are in neither state nor file."""
        try:
            async with asyncio.timeout(_SETTLE_S):
                await self._settled.wait()
        except TimeoutError:
            log.info("forgotten jobs are still being written")

    async def _drop_damaged(self, job: int, error: Exception) -> None:
        """Deletes an unreadable record, so that it is fetched from another master."""
        log.error("the archive's record of job %d is damaged (%s): fetching it again", job, error)
        await self._file.tidy(lambda database: database.remove(job))
        self.suspect()

    def status(self) -> ArchiveStatus:
        """Returns the state of the archive, as of some seconds ago."""
        before = self._dropped.before or None
        return ArchiveStatus(
            master=self.master_id, jobs=self._jobs, size_bytes=self._size_bytes + self.curves.size_bytes,
            dropped_before=before, missing=count(self._missing), problem=self._file.problem,
        )  # fmt: skip

    def lacks(self, since: float | None = None) -> list[str]:
        """Returns notes on which jobs that ended at `since` or later (None: ever) the archive cannot show."""
        if not self.enabled:
            return ["there is no archive (archive_days 0): forgotten jobs are not listed"]
        lines = []
        dropped = self._dropped
        if dropped.before and (since is None or since < dropped.before):
            lines.append(self._what_was_dropped())
        if self._missing:
            ids = shown(self._missing)
            lines.append(f"{count(self._missing)} finished jobs are not in the archive of {self.master_id} (ids {ids})")
        if self._file.problem:
            lines.append(f"{self.master_id}: {self._file.problem}")
        return lines

    def why_not(self, job: int) -> str:
        """Returns why an existing job is not in the archive."""
        if not self.enabled:
            return "it finished, and there is no archive (archive_days 0)"
        if job <= self._dropped.job:
            return self._what_was_dropped()
        return f"it finished, and the archive of {self.master_id} does not have it"

    def _what_was_dropped(self) -> str:
        dropped = self._dropped
        which = "jobs" if dropped.why == self._why[0] else "some jobs"  # For size, not every user loses.
        return f"{which} that finished before {moment(dropped.before)} are no longer kept ({dropped.why})"


def _ends_and_readers(jobs: Sequence[int], database: Database) -> dict[int, tuple[float | None, tuple[str, ...]]]:
    """Returns the end time and the readers of those of the jobs that have a sound record."""
    return {view.id: (view.finished_at, view.readers) for view in _shown(database.heads(jobs), records.view, {})}


def _pack_into(raws: list[RawRecord], results: dict[int, JobResults], database: Database) -> None:
    """Compresses copied jobs with their results, and writes them. It runs in the archive's writing thread."""
    database.write(records.pack(raw, results[raw.id]) for raw in raws)


def _shown[T](found: Sequence[Record], show: Callable[[Record], T], bad: dict[int, Exception]) -> Iterator[T]:
    """Yields what `show` makes of each record, and puts the errors of damaged records into `bad`."""
    for each in found:
        try:
            yield show(each)
        except (ValueError, TypeError) as error:  # a damaged column may hold anything
            bad[each.id] = error
