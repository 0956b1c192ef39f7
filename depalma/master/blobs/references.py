"""Tracks which blobs the replicated state references, by which jobs, and who owns those references."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain, islice
from typing import Final, NamedTuple, Protocol

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.master.blobs.attached import NeededPayload, payloads_of_job, payloads_of_spec
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.snapshot.new_cluster import blobs_of_code, blobs_of_job, blobs_of_spec, printed_blobs_of_job
from depalma.model import JobSpec, Payload
from depalma.model.data.attachments import Attached, Table
from depalma.model.data.digests import is_chunked
from depalma.model.data.each_file import giver_of
from depalma.model.jobs import DataVersion, data_versions_of, script_of
from depalma.upgrades.results_on_hosts import transient_results

#: Tasks that are scanned before other work of the event loop gets a turn.
_AT_ONCE = 1_000
#: At most so many forgotten jobs wait for the next scan, which a follower that is behind does not make.
_MOST_FORGOTTEN = 5_000
#: The owner of the code log.
EVERYBODY: Final = None


class Owner(NamedTuple):
    """Whose something is that refers to a blob."""

    user: str
    submitted_by: str = ""
    is_private: bool = False  #: the reference does not let the readers of this user's jobs read the blob
    data_set: tuple[str, str] | None = None  #: the name and user of the data set that the blob is a version of


class Payloads(Protocol):
    """Where the attachments that a payload names are looked up. `BlobService` explains each member."""

    def has(self, digest: str) -> bool: ...
    async def attachments(self, payload: Payload, stated: Attached | None = None) -> Table: ...


class ReferencedBlobs:
    """The blobs that the state references, kept up to date by scanning only changed jobs.

    With 100,000 finished jobs, scanning all of them every 5 s blocked the event loop for 50 ms, which on busy cores
    became half a second and caused an election.
    """

    def __init__(self, state: Callable[[], ClusterState], blobs: Payloads) -> None:
        self._blobs = blobs
        self._state = state
        self._changed: set[int] = set()
        self._by_job: dict[int, set[str]] = {}  #: only jobs that reference a blob are in here
        self._transient: dict[int, set[str]] = {}  #: by job from before 0.8, the results that only hosts have
        self._printed: dict[int, set[str]] = {}  #: by job, the ends of what its tasks have printed
        self._attached: dict[int, set[str]] = {}  #: by job, the chunked attachments of its calls
        self._for_readers: dict[int, set[str]] = {}  #: by job that has readers, what they may read
        #: Blobs that get no grace period once nothing refers to them: checkpoints, data sets, those of removed jobs.
        self.short_lived: set[str] = set()
        self._removed: set[int] = set()
        self._scanning = asyncio.Lock()
        self._unread: dict[int, set[str]] = {}  #: by job, blobs that may name attachments and are not here yet
        #: The jobs that the state has dropped since the last scan, which may not have seen their results.
        self._forgotten: deque[Job] = deque(maxlen=_MOST_FORGOTTEN)
        self._owners: dict[str, tuple[Owner | None, ...]] = {}

    def changed(self, jobs: Iterable[int], forgotten: Iterable[Job] = ()) -> None:
        """Notes jobs whose references may have changed; after a snapshot was restored, these are all jobs."""
        self._changed.update(jobs)
        self._forgotten += forgotten

    def owners(self, digest: str) -> tuple[Owner | None, ...]:
        """Returns those whose jobs, schedules or data sets have been seen to refer to a blob.

        They are remembered as long as the blob exists, so that a download may go on after its reference is gone.
        """
        return self._owners.get(digest, ())

    def note_owner(self, digests: Iterable[str], owner: Owner | None) -> None:
        """Records that something of this owner refers to the blobs."""
        alone = (owner,)  # All blobs share this tuple, as a job may have a million results.
        for digest in digests:
            known = self._owners.setdefault(digest, alone)
            if owner not in known:
                self._owners[digest] = known + alone

    def _note_owner_of_spec(self, digests: set[str], owner: Owner, spec: JobSpec) -> None:
        """Records the owner of a job's or a schedule's blobs. Gated models and the layers of images stay private.

        Using a data set does not make it one's own, so such a reference names the data set.
        """
        used = {one.tree.digest: (one.name, one.user) for one in data_versions_of(spec) if one.tree and not one.hub}
        if used:
            for digest in used.keys() & digests:
                self.note_owner([digest], owner._replace(data_set=used[digest]))
            digests = digests.difference(used)
        private = {data.tree.digest for data in spec.data if data.tree and data.hub and data.hub.private}
        if spec.image is not None:
            private.update(layer.blob for layer in spec.image.layers)
        if private:
            self.note_owner(digests & private, owner._replace(is_private=True))
            digests = digests - private
        self.note_owner(digests, owner)

    async def refresh_owners(self) -> None:
        """Scans the changed jobs, the code log, data sets and schedules, so that `owners` is up to date."""
        await self.refresh()
        await self.outside_jobs()

    def forget_owners(self, existing: set[str]) -> None:
        """Forgets the blobs that are gone. `existing` must include what `scan` has just returned."""
        for digest in self._owners.keys() - existing:
            del self._owners[digest]
        self.short_lived &= existing

    async def scan(self) -> set[str]:
        """Returns all referenced blobs. References added during the scan may be missing: those blobs were just used."""
        await self.refresh()
        jobs = self._state().jobs
        for gone in [job for job in self._by_job if job not in jobs]:
            self._forget_job(gone)
        return (await self.outside_jobs()).union(*self._by_job.values())

    def _forget_job(self, job: int) -> None:
        for by_job in (self._by_job, self._transient, self._printed, self._attached, self._for_readers):
            by_job.pop(job, None)

    async def released(self) -> set[str]:
        """Returns the blobs to delete without a grace period: the `short_lived` ones that nothing refers to."""
        await self.refresh_owners()
        if not self.short_lived:
            return set()
        candidates = set(self.short_lived)
        return candidates - await self.scan()

    def removed_jobs(self) -> set[int]:
        """Returns the jobs of the state that `rm` has removed, as of the last `refresh`."""
        self._removed = set(filter(self._state().jobs.__contains__, self._removed))
        return set(self._removed)

    async def split_by_sharing(self, jobs: set[int]) -> tuple[set[str], set[str]]:
        """Returns the blobs that removing these jobs would free, and those that something else refers to as well."""
        await self.scan()
        theirs = {digest for job in jobs for digest in self.of_job(job) if digest not in self._printed.get(job, ())}
        shared = theirs & await self.outside_jobs()
        shared.update(*(theirs & digests for job, digests in self._by_job.items() if job not in jobs))
        return theirs - shared, shared

    def charged_by_job(self) -> Iterator[tuple[Job, set[str]]]:
        """Yields each job with those of its blobs that count towards quotas. The state may change between two jobs."""
        for number, digests in list(self._by_job.items()):
            if job := self._state().jobs.get(number):
                yield job, digests.difference(self._transient.get(number, ()), self._printed.get(number, ()))

    def durable(self, referenced: set[str]) -> set[str]:
        """Returns the result of `scan` without the blobs that only old jobs with `durable=False` have made."""
        transient = set[str]().union(*self._transient.values())
        if transient:
            for job, digests in self._by_job.items():
                transient -= digests.difference(self._transient.get(job, ()))
        return referenced - transient

    def of_job(self, job: int) -> Collection[str]:
        """Returns the blobs of a job, as of the last `refresh`."""
        return self._by_job.get(job, ())

    def sent_with(self, job: Job) -> set[str]:
        """Returns the blobs that a job's user has uploaded, as opposed to those that its tasks have made.

        Of the attachments, only the chunked ones are included.
        """
        return {*blobs_of_spec(job.spec), *self._attached.get(job.id, ())}

    def jobs(self, digest: str) -> list[Job]:
        """Returns the jobs that referenced this blob at the last `refresh`."""
        jobs = self._state().jobs
        numbers = (job for job, digests in self._by_job.items() if digest in digests)
        return [jobs[number] for number in numbers if number in jobs]

    def opened_jobs(self, digest: str) -> Iterator[Job]:
        """Yields the jobs that had readers at the last `refresh`, and let them read this blob."""
        jobs = self._state().jobs
        return (jobs[job] for job, digests in self._for_readers.items() if digest in digests and job in jobs)

    async def refresh(self) -> None:
        """Scans the jobs that have changed."""
        async with self._scanning:
            changed, self._changed = self._changed, set()
            try:
                await self._scan_jobs(changed)
            except asyncio.CancelledError:  # The request that wanted this scan has ended.
                self._changed |= changed
                raise
            while self._forgotten:
                job = self._forgotten.popleft()
                self._note_owner_of_spec(await _collected(blobs_of_job(job)), owner_of(job), job.spec)
                if len(self._forgotten) % _AT_ONCE == 0:
                    await asyncio.sleep(0)

    async def _scan_jobs(self, changed: set[int]) -> None:
        """Scans the changed jobs, and those for which a payload with unread attachments has arrived meanwhile."""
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
        """Returns all referenced blobs by scanning every job, as a second check before some are deleted.

        It leaves out attached code that only a copy of a finished job would need: finding that would mean reading a
        file for each finished job.
        """
        found = await self.outside_jobs()
        found |= await _collected(chain.from_iterable(map(blobs_of_job, list(self._state().jobs.values()))))
        for place, job in enumerate(list(self._state().jobs.values()), 1):
            if job.reruns().in_this_job or job.keeps_arguments:
                await self._add_attachments(payloads_of_job(job), found)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return found

    async def _add_attachments(self, payloads: Iterable[NeededPayload], found: set[str]) -> set[str]:
        """Adds the attachments of payloads to `found`. Returns the payloads that this master has yet to fetch."""
        unread = set()
        for place, needed in enumerate(payloads, 1):
            payload = needed.payload
            try:
                if needed.stated is None and payload.digest and not self._blobs.has(payload.digest):
                    raise UnknownBlob(payload.digest)
                found |= needed.digests(await self._blobs.attachments(payload, needed.stated))
            except UnknownBlob, BadBlob, OSError:
                unread.add(payload.digest)
            if place % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return unread

    async def _scan_job(self, job: Job) -> None:
        """Records anew the blobs that one job refers to, their owner, and which are transient or short-lived."""
        if job.removed:
            self._removed.add(job.id)
            self.short_lived.update(filter(is_chunked, self.of_job(job.id)))
        found = await _collected(blobs_of_job(job))
        if found and not job.spec.durable:
            self._transient[job.id] = await _collected(transient_results(job))
        if found and job.spec.readers:
            self._for_readers[job.id] = found.difference(
                set(blobs_of_spec(job.spec)) - _given_to_readers(job.spec), (one.digest for *_, one in job.chunks)
            )
        else:
            self._for_readers.pop(job.id, None)
        attached: set[str] = set()
        if unread := await self._add_attachments(payloads_of_job(job), attached):
            self._unread[job.id] = unread
        found |= attached
        self._attached.pop(job.id, None)
        if chunked := set(filter(is_chunked, attached)):
            self._attached[job.id] = chunked
        if found:
            self._note_owner_of_spec(found.difference(self.of_job(job.id)), owner_of(job), job.spec)
            self._by_job[job.id] = found
            if printed := await _collected(printed_blobs_of_job(job)):
                self._printed[job.id] = printed
            if job.resumption is not None:
                self.short_lived.update(filter(is_chunked, job.resumption.blobs()))
        else:
            self._forget_job(job.id)

    async def of_spec(self, spec: JobSpec) -> set[str]:
        """Returns the blobs that a job with this specification would need."""
        digests = set(filter(None, blobs_of_spec(spec)))
        await self._add_attachments(payloads_of_spec(spec), digests)
        return digests

    async def outside_jobs(self) -> set[str]:
        """Returns the blobs of the code log, the data sets and the schedules, and records their owners.

        The blobs of data sets are also marked to be deleted without a grace period once they are unreferenced.
        """
        state = self._state()
        found = blobs_of_code(state)
        self.note_owner(found, EVERYBODY)
        for data_set in state.data_sets.values():
            self.note_owner([data_set.tree.digest], Owner(data_set.user))
            found.add(data_set.tree.digest)
            self.short_lived.add(data_set.tree.digest)
        for schedule in list(state.schedules.values()):
            digests = await self.of_spec(schedule.spec)
            self._note_owner_of_spec(digests, Owner(schedule.spec.user, schedule.submitted_by), schedule.spec)
            found |= digests
        return found


def _is_handed_over(spec: JobSpec) -> bool:
    return spec.graph is not None and spec.kind == "command"


def gives_to_readers(spec: JobSpec, data: DataVersion) -> bool:
    """Returns whether a job's readers get this version that it uses. Others' data is not its user's to pass on."""
    return _is_handed_over(spec) and data.user == spec.user


def _given_to_readers(spec: JobSpec) -> set[str]:
    """Returns the uploads that the readers of a graph's step may read, so that they can write the graph themselves."""
    if not _is_handed_over(spec):
        return set()
    own = spec.each_file.tree if spec.each_file and not (spec.each_file.data or giver_of(spec)) else None
    data = (one.tree for one in data_versions_of(spec) if gives_to_readers(spec, one))
    text = script.text if (script := script_of(spec)) else None
    return {payload.digest for payload in (spec.inputs, spec.stdin, spec.arguments, own, text, *data) if payload}


def owner_of(job: Job) -> Owner:
    return Owner(job.spec.user, job.submitted_by)


async def _collected(digests: Iterator[str]) -> set[str]:
    """Returns the digests as a set without empty ones, and yields to the event loop during a long iteration."""
    found: set[str] = set()
    while some := list(islice(digests, _AT_ONCE)):
        found.update(some)
        if len(some) == _AT_ONCE:
            await asyncio.sleep(0)
    found.discard("")
    return found
