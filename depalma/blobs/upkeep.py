"""Garbage collection of blobs, and fetching those that are missing: a background task of every master.

Blobs are deleted only here, and only if for a whole grace period this master has seen no reference to them and nobody
has used them (`BlobService.used_s`), and if its state is as new as the leader's. That is safe because a new reference
first renews the grace period of every copy that it relies on, and then takes only a small part of it. The grace period
is measured on this process's monotonic clock, so neither a restart nor a wrong clock shortens it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from itertools import chain, islice

from depalma.blobs.attached import payloads_of_job, payloads_of_schedules
from depalma.blobs.service import BadBlob, BlobService, UnknownBlob
from depalma.model import Payload
from depalma.model.attachments import digests_in
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.snapshot.new_cluster import blobs_of_code, blobs_of_job, blobs_of_schedules

log = logging.getLogger(__name__)

ROUND_S = 5.0
#: At most this share of the time is spent in rounds.
_SHARE = 0.02
#: Tasks that are scanned, and files that are deleted, before other work of the event loop gets a turn.
_AT_ONCE = 1_000
_FILES_AT_ONCE = 100
_FETCHES = 4


class ReferencedBlobs:
    """The blobs that the state references, kept up to date by scanning only changed jobs.

    With 100,000 finished jobs, scanning all of them every 5 s blocked the event loop for 50 ms, which on busy cores
    became half a second and caused an election.
    """

    def __init__(self, state: Callable[[], ClusterState], blobs: BlobService) -> None:
        self._blobs = blobs
        self._state = state
        self._changed: set[int] = set()
        self._by_job: dict[int, set[str]] = {}  #: only jobs that reference any
        self._unread: dict[int, set[str]] = {}  #: by job, blobs that may name attachments and are not here yet

    def changed(self, jobs: Iterable[int]) -> None:
        """Notes jobs whose references may have changed; after a snapshot was restored, these are all jobs."""
        self._changed.update(jobs)

    async def scan(self) -> set[str]:
        """Returns all referenced blobs. References added during the scan may be missing: those blobs were just used."""
        changed, self._changed = self._changed, set()
        jobs = self._state().jobs
        for number, unread in list(self._unread.items()):
            if number not in jobs or any(map(self._blobs.has, unread)):
                del self._unread[number]
                changed.add(number)
        for gone in [job for job in self._by_job if job not in jobs]:
            del self._by_job[gone]
        for place, number in enumerate(changed, 1):
            job = jobs.get(number)
            if job is not None:
                await self._scan_job(job)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return (await self._outside_jobs()).union(*self._by_job.values())

    async def scan_all(self) -> set[str]:
        """Returns all referenced blobs by scanning every job."""
        found = await self._outside_jobs()
        digests = chain.from_iterable(blobs_of_job(job) for job in list(self._state().jobs.values()))
        while some := list(islice(digests, _AT_ONCE)):
            found.update(some)
            await asyncio.sleep(0)
        for place, job in enumerate(list(self._state().jobs.values()), 1):
            await self._add_attachments(payloads_of_job(job), found)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return found

    async def _add_attachments(self, payloads: Iterable[Payload], found: set[str]) -> set[str]:
        """Returns the payloads that are not here to be read; they are referenced themselves, and so will be fetched."""
        unread = set()
        for place, payload in enumerate(payloads, 1):
            try:
                if payload.digest and not self._blobs.has(payload.digest):
                    raise UnknownBlob(payload.digest)
                found |= digests_in(await self._blobs.attachments(payload))
            except (UnknownBlob, BadBlob, OSError):
                unread.add(payload.digest)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return unread

    async def _scan_job(self, job: Job) -> None:
        found: set[str] = set()
        digests = blobs_of_job(job)
        while some := list(islice(digests, _AT_ONCE)):
            found.update(some)
            if len(some) == _AT_ONCE:
                await asyncio.sleep(0)
        if unread := await self._add_attachments(payloads_of_job(job), found):
            self._unread[job.id] = unread
        found.discard("")
        if found:
            self._by_job[job.id] = found
        else:
            self._by_job.pop(job.id, None)

    async def _outside_jobs(self) -> set[str]:
        state = self._state()
        found = blobs_of_code(state)
        found.update(blobs_of_schedules(state))
        await self._add_attachments(payloads_of_schedules(state), found)
        found.discard("")
        return found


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
        self.referenced = ReferencedBlobs(state, blobs)
        self._newest = newest
        self._grace_s = grace_s
        self._outage_s = 0.0
        self._unreferenced: dict[str, float] = {}  #: digest → since when nothing has referenced it
        self._known_missing: set[str] = set()  #: referenced, and no peer has them; logged once

    async def run(self) -> None:
        """Repeats rounds until cancelled."""
        pause_s = ROUND_S
        while True:
            await asyncio.sleep(pause_s)
            begin_s = time.monotonic()
            await self.round()
            pause_s = max(ROUND_S, (time.monotonic() - begin_s) / _SHARE)

    async def round(self) -> tuple[int, int]:
        """Fetches missing blobs and deletes unreferenced ones; returns how many of each."""
        begin_s = time.monotonic()
        version = await self._newest()
        if version is None:
            # Without a leader no reference can be added. Restarting the grace period leaves agents that have uploaded a
            # result time to report it once there is a leader.
            self._unreferenced.clear()
            return 0, 0
        if self._state().version < version:
            return 0, 0
        here = set(await self._blobs.store.digests())
        referenced = await self.referenced.scan()
        deleted = await self._collect(here - referenced, begin_s)
        return await self._fetch(referenced - here), deleted

    async def _fetch(self, missing: set[str]) -> int:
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
                except OSError as error:
                    log.error("blob %s cannot be stored: %s", digest, error)

        await asyncio.gather(*(work() for _ in range(_FETCHES)))
        if fetched:
            log.info("%d missing blobs were fetched from other masters", fetched)
        return fetched

    def _longest_outage_s(self) -> float:
        """Returns how much later a silent host may report a result that it has uploaded.

        The last round counts too: a host that is back needs a moment for its reports.
        """
        silent = [host for host in self._state().hosts.values() if host.state == "suspect"]
        before_s, self._outage_s = self._outage_s, 2 * max((host.longest_lease_s for host in silent), default=0.0)
        return max(before_s, self._outage_s)

    async def _collect(self, unreferenced: set[str], begin_s: float) -> int:
        """Deletes blobs that were unreferenced and unused for a whole grace period before this round."""
        self._unreferenced = {digest: self._unreferenced.get(digest, begin_s) for digest in unreferenced}
        used, before_s = self._blobs.used_s, begin_s - self._grace_s - self._longest_outage_s()
        for digest in [digest for digest, at in used.items() if at < before_s]:
            del used[digest]
        if begin_s < self._blobs.held_until_s:
            return 0
        expired = [digest for digest, since in self._unreferenced.items() if since <= before_s]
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
