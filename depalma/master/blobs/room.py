"""Makes room in the store by having the leader forget old jobs (ADR 0064)."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from math import inf
from typing import Protocol

from depalma.common.blob_files.chunked_files import budget_of
from depalma.common.event_loop import Slices, in_slices
from depalma.master.blobs.freeing import Freeing
from depalma.master.blobs.interfaces import Holdings
from depalma.master.blobs.ledger import Ledger
from depalma.master.blobs.references import ReferencedBlobs
from depalma.master.blobs.restore_hold import RestoreHold
from depalma.master.blobs.room_choice import Shortage, jobs_to_delete
from depalma.master.state.jobs import Job
from depalma.model.data.digests import is_chunked

#: The places of the masters. The others are named after their hosts, whose names have no spaces.
_BUDGET, _DISK = "the budget", "the disk"


class OldJobs(Protocol):
    """A master's retention of jobs."""

    def old_before(self) -> float:
        """Returns the time before which a job must have ended to be old."""

    async def next_to_go(self) -> list[Job]:
        """Returns the jobs that stay only while there is room, in the order in which they go."""

    def spare(self, jobs: Iterable[int]) -> None:
        """Leaves these jobs out of `next_to_go` for a while."""

    async def expire(self, jobs: list[Job], reason: str) -> bool:
        """Archives and forgets jobs. Returns whether any of them went."""


class Room:
    """Ends one shortage at a time, so that two uploads do not each delete for the same lack."""

    def __init__(
        self,
        blobs: Holdings,
        referenced: ReferencedBlobs,
        ledger: Ledger,
        freeing: Freeing,
        restore_hold: RestoreHold,
        recent_uploads: Callable[[], set[str]],
    ) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self._ledger = ledger
        self._freeing = freeing
        self._restore_hold = restore_hold
        self._recent_uploads = recent_uploads
        self.old_jobs: OldJobs | None = None  #: set by the master
        #: For the small blobs of old jobs. It ignores the setting, which may be tiny to send all large data to hosts.
        self.small_budget_bytes = budget_of(blobs.store.directory, configured_bytes=0)
        self._turn = asyncio.Lock()  #: held while old jobs are deleted for one shortage

    async def next_to_go(self) -> list[Job]:
        """Returns the old finished jobs that may be deleted for room, the first to go first; none on a follower."""
        return await self.old_jobs.next_to_go() if self.old_jobs and self._blobs.leads else []

    def old_before(self) -> float:
        """Returns the time before which a job must have ended to be old, also on a follower."""
        return self.old_jobs.old_before() if self.old_jobs else -inf

    async def _candidates(self) -> list[Job]:
        """Returns the old jobs that may be deleted for room; none while hosts have yet to connect."""
        # A host that is yet to connect to this leader may have room, or the data of the oldest jobs.
        return [] if self._blobs.hosts.awaited() else await self.next_to_go()

    async def make_in_store(self, digest: str, size_bytes: int, *, may_use_masters: bool) -> bool:
        """Deletes old finished jobs until a blob fits on the masters or on enough hosts.

        Returns whether another try to store the blob is worthwhile.
        """
        async with self._turn:
            candidates = await self._candidates()
            if not candidates:
                return False
            referenced = await self._referenced.scan()
            shortage = self._shortage(digest, size_bytes, referenced, may_use_masters=may_use_masters)
            return await self._end(shortage, candidates, "the store needed room")

    async def limit_small_blobs(self) -> None:
        """Deletes old jobs while their small blobs alone take more than a quarter of the disk.

        Small blobs are stored outside the budget, so no upload makes room by deleting them, and they would fill the
        masters' disks over the years.
        """
        ledger, budget_bytes = self._ledger, self.small_budget_bytes
        if ledger.old_small_bytes <= budget_bytes:
            return

        def takes(digest: str) -> dict[str, int]:
            return {_DISK: ledger.size(digest)} if ledger.is_small(digest) else {}

        async with self._turn:
            await ledger.refresh()
            excess_bytes = ledger.old_small_bytes - budget_bytes
            shortage = Shortage(takes, lambda freed: freed[_DISK] >= excess_bytes)
            await self._end(shortage, await self.next_to_go(), "small old results took a quarter of the leader's disk")

    async def _end(self, shortage: Shortage, candidates: list[Job], reason: str) -> bool:
        """Ends a shortage by forgetting the oldest candidates that suffice, and freeing their blobs.

        Returns False if even all candidates would not suffice, or none of the chosen jobs could be forgotten.
        """
        referenced, slices = self._referenced, Slices()
        by_id = {job.id: job for job in candidates}
        staying = await referenced.outside_jobs()
        blobs_of: dict[int, Collection[str]] = dict.fromkeys(by_id, ())
        for job, digests in referenced.charged_by_job():
            if job.id in by_id:
                blobs_of[job.id] = digests
            else:
                staying |= digests
            await slices.pause_if_due()
        chosen = await in_slices(jobs_to_delete(blobs_of, staying, shortage))
        if chosen is None or self.old_jobs is None:
            return False
        referenced.short_lived.update(digest for job in chosen for digest in blobs_of[job] if is_chunked(digest))
        if chosen and not await self.old_jobs.expire([by_id[job] for job in chosen], reason):
            return False
        await self._freeing.free_now()
        return True

    def _shortage(self, digest: str, size_bytes: int, referenced: set[str], *, may_use_masters: bool) -> Shortage:
        """Returns the lack of room for a blob, which is over once it fits on the masters or on enough hosts.

        All places are measured without an await in between, so that a blob that is being deleted counts exactly once.
        """
        blobs, files = self._blobs, self._blobs.store.chunked
        room = Counter({link.host: link.room_bytes for link in blobs.hosts.connected()})
        room.update({link.host: size_bytes for link in blobs.copies.durable_holders(digest)})
        room[_BUDGET] = blobs.budget_bytes - sum(files.sizes.values()) - sum(files.part_sizes.values())
        room[_DISK] = files.spare_bytes()
        # A reader, a backup or an election may delay the deletion of what was given up. No more jobs go meanwhile.
        awaiting_jobs = self._recent_uploads() - self._referenced.short_lived
        given_up = {*files.sizes, *blobs.hosts.digests()} - referenced - awaiting_jobs - {digest}
        for other in given_up - self._restore_hold.among(given_up):
            room.update(self._takes(other))
        machines = blobs.copies.usable_machines()

        def is_over_with(freed: Counter[str]) -> bool:
            def fits(place: str) -> bool:
                return room[place] + freed[place] >= size_bytes

            if may_use_masters and size_bytes <= blobs.limit_bytes and fits(_BUDGET) and fits(_DISK):
                return True
            return len({machine for host, machine in machines.items() if fits(host)}) >= blobs.copies.wanted

        return Shortage(self._takes, is_over_with)

    def _takes(self, digest: str) -> dict[str, int]:
        """Returns the bytes that deleting a blob would free on each host, in the masters' budget and on disk."""
        blobs = self._blobs
        places = {link.host: link.blobs[digest].size_bytes for link in blobs.copies.durable_holders(digest)}
        if size_bytes := blobs.store.chunked.sizes.get(digest):
            places[_BUDGET] = size_bytes
            with contextlib.suppress(FileNotFoundError):
                if blobs.path(digest).stat().st_nlink == 1:  # Otherwise a backup holds on to the file, for days.
                    places[_DISK] = size_bytes
        return places
