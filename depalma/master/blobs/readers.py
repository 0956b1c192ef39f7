"""Who may read a blob, or name it in a job. Knowing its digest is not enough.

A user may if they have uploaded it, or may read something that refers to it. A host may if its tasks, its copies or the
code log need it. Administrators, who make backups, may read all blobs.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections import OrderedDict
from functools import partial
from typing import Annotated

import msgspec

from depalma.common.blob_files.errors import UnknownBlob
from depalma.common.files.durable import replace_file
from depalma.master.blobs.interfaces import Masters, Requester
from depalma.master.blobs.references import EVERYBODY, Owner, ReferencedBlobs
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.snapshot.new_cluster import blobs_of_code
from depalma.model.data.attachments import MOST_DIGESTS
from depalma.model.data.data_sets import readers_of
from depalma.model.data.digests import is_chunked
from depalma.model.jobs import jobs_read_by
from depalma.model.software.environments import digest_of

log = logging.getLogger(__name__)

RECEIPTS_PATH = "/internal/blob-receipts"
#: Beyond this number the oldest receipts are forgotten.
MOST_RECEIPTS = 5 * MOST_DIGESTS
_PEERS_S = 5.0


class ReceiptRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Asks another master whether it has any of these receipts, or tells it to keep them."""

    receipts: list[Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]]
    keep: bool = False


def _receipt(uploader: str, digest: str) -> str:
    """Returns the hash that stands for one uploader's upload of one blob."""
    return hashlib.blake2b(f"{digest} {uploader!a}".encode(), digest_size=16).hexdigest()


class Receipts:
    """Remembers on one master who has uploaded which blob, for the time until a job names it.

    A receipt is on a majority of masters, like its blob. So a master that lacks one finds it by asking a majority. The
    file of receipts is not synced: one that is lost costs only another upload.
    """

    def __init__(self, blobs: Masters) -> None:
        self._blobs = blobs
        self._file = blobs.store.directory / "receipts"
        self._writing = asyncio.Lock()
        lines = self._file.read_text("ascii", errors="ignore").split() if self._file.exists() else []
        self._lines = len(lines)
        self._known = OrderedDict.fromkeys(lines[-MOST_RECEIPTS:])

    def has(self, uploader: str, digest: str) -> bool:
        """Returns whether this master has a record that `uploader` has uploaded the blob."""
        return _receipt(uploader, digest) in self._known

    async def find(self, uploader: str, digest: str) -> bool:
        """Returns whether `uploader` is recorded as having uploaded a blob, here or on other masters.

        Records are stored on a majority, so asking a majority suffices.
        """
        request = ReceiptRequest([_receipt(uploader, digest)])
        return await self.answer(request) or any(await self._ask_majority(request))

    async def issue(self, uploader: str, digest: str) -> None:
        """Records that `uploader` has uploaded a blob, on a majority of masters or on as many as answer."""
        request = ReceiptRequest([_receipt(uploader, digest)], keep=True)
        await asyncio.gather(self.answer(request), self._ask_majority(request))

    async def answer(self, request: ReceiptRequest) -> bool:
        """Looks up receipts on this master, after storing them if the request says `keep`.

        A receipt is a hash that records who has uploaded which blob, and so may read it. Returns whether this master
        has any of the request's receipts.
        """
        if request.keep:
            await self._keep(request.receipts)
        return not self._known.keys().isdisjoint(request.receipts)

    async def _ask_majority(self, request: ReceiptRequest) -> list[bool]:
        """Has the other masters store or look up records of uploads, and returns their answers.

        It waits only for as many as make a majority with this master, so that a frozen one delays nobody.
        """
        blobs, body = self._blobs, msgspec.msgpack.encode(request)
        peers = blobs.peers()
        pending = {
            blobs.tasks.start((peer, body), partial(blobs.ask_peer, peer, RECEIPTS_PATH, body)) for peer in peers
        }
        answers: list[bool] = []
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_PEERS_S):
                while pending and len(answers) < (len(peers) + 1) // 2:
                    done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                    answers += [msgspec.msgpack.decode(answer, type=bool) for task in done if (answer := task.result())]
        return answers

    async def _keep(self, receipts: list[str]) -> None:
        """Stores receipts (hashes that record who uploaded which blob) in memory and in the file.

        Evicts the oldest, and compacts the file when it is long.
        """
        for receipt in receipts:
            self._known[receipt] = None
            self._known.move_to_end(receipt)
        while len(self._known) > MOST_RECEIPTS:
            self._known.popitem(last=False)
        async with self._writing:
            await asyncio.to_thread(self._append, receipts)
            self._lines += len(receipts)
            if self._lines > 2 * MOST_RECEIPTS:
                self._lines = len(self._known)
                with contextlib.suppress(OSError):  # The file that was not shortened has them all too.
                    await asyncio.to_thread(replace_file, self._file, "\n".join(self._known).encode())

    def _append(self, receipts: list[str]) -> None:
        """Appends receipts (hashes that record who uploaded which blob) to the file.

        A failure is only logged, since a lost receipt costs just another upload.
        """
        try:
            with self._file.open("a") as file:
                # The line break comes first, since a crash may have cut the last line short.
                file.writelines(f"\n{receipt}" for receipt in receipts)
        except OSError as error:
            log.warning("this master will forget the latest uploads when it restarts: %s", error)


def is_restricted(caller: Requester) -> bool:
    """Returns whether the caller is a user, who may read only some blobs."""
    return caller.role == "user"


def not_readable(digest: str) -> UnknownBlob:
    """Returns an error that does not tell whether the blob exists."""
    return UnknownBlob(digest, f"there is no blob {digest} that you may read; upload it first")


def _lets_read(owner: Owner | None, caller: Requester, state: ClusterState) -> bool:
    """Returns whether a reference by this owner lets the caller read the blob.

    A private one counts only for its owner, and one to a data set only while the caller may read that.
    """
    if owner is EVERYBODY:
        return True
    if owner.data_set is not None:
        name, user = owner.data_set
        if not caller.reads_data(user, readers_of(state.data_sets, name, user)):
            return False
    is_allowed = caller.is_owner if owner.is_private else caller.is_reader
    return is_allowed(owner.user, owner.submitted_by)


class Readers:
    """Decides this for one master. The synchronous methods are cheap, but their "no" may be out of date."""

    def __init__(self, blobs: Masters, referenced: ReferencedBlobs) -> None:
        self._blobs = blobs
        self._referenced = referenced
        self.receipts = Receipts(blobs)

    # ------------------------------------------------------------ users

    def is_known_reader(self, caller: Requester, digest: str) -> bool:
        """Returns whether this master already knows that the caller may read a blob.

        A user may if there is a receipt (a record that they uploaded it), or if they may read something that refers to
        it.
        """
        if not is_restricted(caller) or self.receipts.has(f"user {caller.name}", digest):
            return True
        state = self._blobs.state()
        return any(_lets_read(owner, caller, state) for owner in self._referenced.owners(digest))

    async def may_read(self, caller: Requester, digest: str) -> bool:
        """Returns whether the caller may read a blob, if it exists.

        Before it says no, it rescans the references, and asks other masters for a receipt (a record of an upload).
        """
        if self.is_known_reader(caller, digest):
            return True
        await self._referenced.refresh_owners()
        if self.is_known_reader(caller, digest) or self._is_named_reader(caller, digest):
            return True
        return await self.receipts.find(f"user {caller.name}", digest)

    def _is_named_reader(self, caller: Requester, digest: str) -> bool:
        """Returns whether the caller is among the `readers` of a data set with this blob, or of a job that made it.

        Owners can take that back, so it is looked up anew each time.
        """
        data_sets, jobs = self._blobs.state().data_sets.values(), self._referenced.opened_jobs(digest)
        return any(one.tree.digest == digest and caller.reads_data(one.user, one.readers) for one in data_sets) or any(
            caller.is_reader(job.spec.user, job.submitted_by, job.spec.readers) for job in jobs
        )

    async def check(self, caller: Requester, digest: str) -> None:
        """Refuses a caller who may not read a blob, without telling whether it exists. Errors: UnknownBlob."""
        if not await self.may_read(caller, digest):
            raise not_readable(digest)

    def readable(self, caller: Requester) -> frozenset[str] | None:
        """Returns the chunked blobs that the caller is known to be allowed to read; None = all."""
        if not is_restricted(caller):
            return None
        stored = {*self._blobs.store.chunked.sizes, *filter(is_chunked, self._blobs.hosts.digests())}
        return frozenset(digest for digest in stored if self.is_known_reader(caller, digest))

    async def note_upload(self, caller: Requester, digest: str) -> None:
        """Issues a receipt that the caller has sent a blob's bytes, which lets them read it and name it in a job.

        The receipt goes to a majority of masters, since another one may lead when the job comes.
        """
        if is_restricted(caller):
            await self.receipts.issue(f"user {caller.name}", digest)

    async def note_spared_upload(self, caller: Requester, digest: str) -> None:
        """Records a caller as a blob's uploader, although they skipped the upload because they may read it already.

        The reference that lets them read it may be gone before their job comes.
        """
        if not self.receipts.has(f"user {caller.name}", digest):
            await self.note_upload(caller, digest)

    async def note_first_sender(self, user: str, digest: str) -> None:
        """Records that a user began the upload of a blob that was not here, and so may resume it later.

        The user has sent its manifest, which cannot be derived from the digest alone.
        """
        await self.receipts.issue(f"sender {user}", digest)

    async def was_first_sender(self, user: str, digest: str) -> bool:
        """Returns whether a user may resume an upload of which this leader knows only the chunks."""
        return await self.receipts.find(f"sender {user}", digest)

    # ------------------------------------------------------------ hosts

    def is_known_need(self, name: str, digest: str) -> bool:
        """Returns whether this master already knows that a host needs a blob, and so may download it.

        It does if the leader told it to fetch the blob, or for an environment, the code log or a job that it runs.
        """
        state = self._blobs.state()
        host = state.hosts.get(name)
        if host is None:
            return False
        return (
            self._blobs.hosts.locations.is_allowed(name, digest)
            or digest in map(digest_of, host.installing)
            or digest in blobs_of_code(state)
            or any(digest in self._referenced.of_job(job) for job in self.jobs_read_on(host))
        )

    async def is_needed_by(self, name: str, digest: str) -> bool:
        """Returns whether a host needs a blob, and so may download it.

        Unlike `is_known_need`, it rescans the references and asks other masters, since an earlier leader may have sent
        the task or made the blob.
        """
        if self.is_known_need(name, digest):
            return True
        await self._referenced.refresh()
        return self.is_known_need(name, digest) or await self.receipts.find(f"host {name}", digest)

    async def note_made_for(self, name: str, digest: str) -> None:
        """Lets a host read a blob that the leader has made for it, and that no job names."""
        await self.receipts.issue(f"host {name}", digest)

    def jobs_read_on(self, host: Host) -> set[int]:
        """Returns the jobs that have tasks on a host, and those whose results these tasks get."""
        jobs = self._blobs.state().jobs
        found = set(host.by_job).union(*(jobs_read_by(jobs[job].spec) for job in host.by_job))
        for job_id, task, _ in host.attempts:
            job = jobs[job_id]
            if job.sources is not None:
                found.update(source.job for source in job.sources.of_task(task - job.first))
        return found
