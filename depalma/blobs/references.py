"""Which blobs the replicated state references, and by which jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING

from depalma.blobs.attached import payloads_of_job, payloads_of_schedules, transient_results
from depalma.blobs.errors import BadBlob, UnknownBlob
from depalma.model import Payload
from depalma.model.attachments import digests_in
from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.snapshot.new_cluster import blobs_of_code, blobs_of_data_sets, blobs_of_job, blobs_of_schedules

if TYPE_CHECKING:
    from depalma.blobs.service import BlobService

#: Tasks that are scanned before other work of the event loop gets a turn.
_AT_ONCE = 1_000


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
        self._transient: dict[int, set[str]] = {}  #: those of them that may be lost
        self._scanning = asyncio.Lock()
        self._unread: dict[int, set[str]] = {}  #: by job, blobs that may name attachments and are not here yet

    def changed(self, jobs: Iterable[int]) -> None:
        """Notes jobs whose references may have changed; after a snapshot was restored, these are all jobs."""
        self._changed.update(jobs)

    async def scan(self) -> set[str]:
        """Returns all referenced blobs. References added during the scan may be missing: those blobs were just used."""
        await self.refresh()
        jobs = self._state().jobs
        for gone in [job for job in self._by_job if job not in jobs]:
            del self._by_job[gone]
            self._transient.pop(gone, None)
        return (await self._outside_jobs()).union(*self._by_job.values())

    def durable(self, referenced: set[str]) -> set[str]:
        """Returns the result of `scan` without the blobs that only jobs with `durable=False` have made."""
        transient = set[str]().union(*self._transient.values())
        if transient:
            for job, digests in self._by_job.items():
                transient -= digests.difference(self._transient.get(job, ()))
        return referenced - transient

    def of_job(self, job: int) -> Collection[str]:
        """Returns the blobs of a job, as of the last `refresh`."""
        return self._by_job.get(job, ())

    def jobs(self, digest: str = "") -> list[Job]:
        """Returns the jobs that referenced this blob, or any, at the last `refresh`."""
        jobs = self._state().jobs
        numbers = (job for job, digests in self._by_job.items() if not digest or digest in digests)
        return [jobs[number] for number in numbers if number in jobs]

    async def refresh(self) -> None:
        """Scans the jobs that have changed."""
        async with self._scanning:
            changed, self._changed = self._changed, set()
            try:
                await self._scan_jobs(changed)
            except asyncio.CancelledError:  # with the request that has asked for it
                self._changed |= changed
                raise

    async def _scan_jobs(self, changed: set[int]) -> None:
        jobs = self._state().jobs
        for number, unread in list(self._unread.items()):
            if number not in jobs or any(map(self._blobs.has, unread)):
                del self._unread[number]
                changed.add(number)
        for place, number in enumerate(changed, 1):
            job = jobs.get(number)
            if job is not None:
                await self._scan_job(job)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)

    async def scan_all(self) -> set[str]:
        """Returns all referenced blobs by scanning every job."""
        found = await self._outside_jobs()
        found |= await _collected(chain.from_iterable(map(blobs_of_job, list(self._state().jobs.values()))))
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
        found = await _collected(blobs_of_job(job))
        if found and not job.spec.durable:
            self._transient[job.id] = await _collected(transient_results(job))
        if unread := await self._add_attachments(payloads_of_job(job), found):
            self._unread[job.id] = unread
        if found:
            self._by_job[job.id] = found
        else:
            self._by_job.pop(job.id, None)
            self._transient.pop(job.id, None)

    async def _outside_jobs(self) -> set[str]:
        state = self._state()
        found = blobs_of_code(state)
        found.update(blobs_of_schedules(state), blobs_of_data_sets(state))
        await self._add_attachments(payloads_of_schedules(state), found)
        found.discard("")
        return found


async def _collected(digests: Iterator[str]) -> set[str]:
    found: set[str] = set()
    while some := list(islice(digests, _AT_ONCE)):
        found.update(some)
        if len(some) == _AT_ONCE:
            await asyncio.sleep(0)
    found.discard("")
    return found
