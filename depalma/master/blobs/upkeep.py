"""Garbage collection of blobs, and fetching those that are missing: a background task of every master.

A blob is deleted here only if, for a whole grace period, this master has seen no reference to it and nobody has used it
(`BlobService.used_s`), and if this master's state is as new as the leader's. That is safe because a new reference first
renews the grace period of every copy that it relies on, and is then committed in a small part of that time. The period
is measured on this process's monotonic clock, so neither a restart nor a wrong clock shortens it.

blobs/freeing.py deletes superseded checkpoints and removed data sooner.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable

from depalma.common.blob_files.errors import Unreachable
from depalma.master.blobs.service import BadBlob, BlobService, UnknownBlob
from depalma.master.state.cluster_state import ClusterState
from depalma.model.data.digests import is_chunked

log = logging.getLogger(__name__)

ROUND_S = 5.0
#: At most this share of the time is spent on listing files and scanning jobs.
_SHARE = 0.02
#: Files that are deleted before other work of the event loop gets a turn.
_FILES_AT_ONCE = 100
_FETCHES = 4
#: A blob that gives way to other transfers may take hours, and must not hold up the backup of everything else.
_BACKUP_WAITS_S = 60.0


class BlobUpkeep:
    """The background task of one master.

    `newest` returns a version of the state that includes everything acknowledged so far, None if that is unknown.
    """

    def __init__(
        self,
        blobs: BlobService,
        state: Callable[[], ClusterState],
        newest: Callable[[], Awaitable[int | None]],
        grace_s: float,
    ) -> None:
        self._blobs = blobs
        self._state = state
        self.referenced = blobs.referenced
        self._newest = newest  #: returns the version of the state that this master must reach before it deletes
        self._grace_s = grace_s
        self._outage_s = 0.0  #: the extension of the grace period for silent hosts, as of the last round
        self._scan_s = 0.0  #: how long the last scan took, which sets the pause between rounds
        self._unreferenced: dict[str, float] = {}  #: digest → since when nothing has referenced it
        self._known_missing: set[str] = set()  #: referenced blobs that no peer has, so that each is logged once

    async def run(self) -> None:
        """Repeats rounds until cancelled."""
        pause_s = ROUND_S
        while True:
            await asyncio.sleep(pause_s)
            await self.round()
            pause_s = max(ROUND_S, self._scan_s / _SHARE)

    async def round(self) -> tuple[int, int]:
        """Fetches missing blobs and deletes unreferenced ones; returns how many of each."""
        begin_s = time.monotonic()
        version = await self._newest()
        if version is None:
            # Without a leader no reference can be added. Restarting the grace period leaves agents that have uploaded a
            # result time to report it once there is a leader.
            self._unreferenced.clear()
            self._blobs.copies.restart_grace_periods()
            return 0, 0
        # This master lags behind the leader, and may not know the newest references.
        if self._state().version < version:
            return 0, 0
        scan_begin_s = time.monotonic()
        here = set(await self._blobs.store.digests())
        referenced = await self.referenced.scan()
        self.referenced.forget_owners(referenced.union(here, self._blobs.hosts.digests()))
        self._scan_s = time.monotonic() - scan_begin_s
        if self._blobs.leads:
            await self._blobs.ledger.refresh_if_cheap()
            await self._blobs.room.limit_small_blobs()
        self._blobs.freeing.free_soon()  # A reader that was in the way may have finished.
        grace_s = self._grace_s + self._longest_outage_s() + self._blobs.uploads.longest_s()
        deleted = await self._collect(here - referenced, begin_s, grace_s)
        self._blobs.uploads.expire()
        self._blobs.admission.expire()
        missing = self.referenced.durable(referenced) - here
        try:
            on_no_master = await self._blobs.on_no_master(set(filter(is_chunked, missing)))
        except Unreachable as error:
            log.info("missing blobs cannot be searched: %s", error)
            return 0, deleted
        if self._blobs.leads:
            await self._tend_hosts(referenced, on_no_master, grace_s)
        return await self._fetch(missing - on_no_master - self._blobs.master_copies.backlog.keys()), deleted

    async def finish_copies(self) -> None:
        """Waits for the blobs of jobs that are on their way here: a result is acknowledged before its last copy."""
        await self.referenced.refresh()
        begun = self._blobs.store.chunked.part_sizes
        arriving = {digest for digest in begun if digest in self._blobs.tasks and self.referenced.jobs(digest)}
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._fetch(arriving), _BACKUP_WAITS_S)

    async def _tend_hosts(self, referenced: set[str], on_no_master: set[str], grace_s: float) -> None:
        """Does the leader's part of a round on hosts: repairs copies, deletes unreferenced blobs and left files."""
        copies, hold = self._blobs.copies, self._blobs.restore_hold
        await self._blobs.master_copies.review(on_no_master)
        await hold.look_for_former_cluster()
        await copies.collect(referenced, grace_s, self.referenced.scan_all, hold.on_hosts)
        await copies.remove_left_files(self.referenced.removed_jobs())  # A host may have been down during `rm`.

    async def _fetch(self, missing: set[str]) -> int:
        """Fetches referenced blobs that this master lacks, a few at a time.

        Returns how many arrived; failures are logged.
        """
        queue = sorted(missing)
        fetched = 0

        async def work() -> None:
            nonlocal fetched
            while queue:
                digest = queue.pop()
                try:
                    await self._blobs.fetch(digest)
                    fetched += 1
                    self._known_missing.discard(digest)
                except UnknownBlob as error:
                    if digest not in self._known_missing:
                        log.error("the state references a missing blob: %s", error)
                        self._known_missing.add(digest)
                except (BadBlob, OSError) as error:
                    log.error("blob %s cannot be stored: %s", digest, error)

        await asyncio.gather(*(work() for _ in range(_FETCHES)))
        if fetched:
            log.info("%d missing blobs were fetched from other masters", fetched)
        return fetched

    def _longest_outage_s(self) -> float:
        """Returns by how much to extend the grace period, since a silent host may yet report an uploaded result.

        Call it once in each round. It remembers its value for the next one, because a host that is back needs a moment
        for its reports.
        """
        silent = [host for host in self._state().hosts.values() if host.state == "suspect"]
        before_s, self._outage_s = self._outage_s, 2 * max((host.longest_lease_s for host in silent), default=0.0)
        return max(before_s, self._outage_s)

    async def _collect(self, unreferenced: set[str], begin_s: float, grace_s: float) -> int:
        """Deletes blobs that were unreferenced and unused for a whole grace period before this round."""
        self._unreferenced = {digest: self._unreferenced.get(digest, begin_s) for digest in unreferenced}
        used, before_s = self._blobs.used_s, begin_s - grace_s
        for digest in [digest for digest, at in used.items() if at < before_s]:
            del used[digest]
        if begin_s < self._blobs.held_until_s:
            return 0
        expired = [digest for digest, since in self._unreferenced.items() if since <= before_s]
        expired = [digest for digest in expired if not self._blobs.restore_hold.holds_here(digest)]
        if expired:
            # Deleting cannot be undone, so it does not rely on the incremental scan alone.
            referenced = await self.referenced.scan_all()
            for digest in referenced.intersection(expired):
                log.error("blob %s is referenced, but the scan missed it: it stays; please report this", digest)
            expired = [digest for digest in expired if digest not in referenced]
        for place, digest in enumerate(expired, 1):
            if digest not in used:
                self._blobs.drop(digest)
                del self._unreferenced[digest]
            if place % _FILES_AT_ONCE == 0:
                await asyncio.sleep(0)
        count = sum(digest not in self._unreferenced for digest in expired)
        if count:
            log.info("%d unreferenced blobs were deleted", count)
        return count
