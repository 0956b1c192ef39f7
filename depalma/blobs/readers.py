"""Which blobs a user may read or name in a job, where users may not read each other's jobs (`others: list`).

These are the blobs of the user's own jobs and data sets, those of the code log, and those that the user has just
uploaded. Knowing a digest is not enough.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from typing import TYPE_CHECKING

import msgspec

from depalma.blobs.errors import UnknownBlob
from depalma.model.attachments import MOST_DIGESTS
from depalma.state.snapshot.new_cluster import blobs_of_code

if TYPE_CHECKING:
    from depalma.api.caller import Caller
    from depalma.blobs.service import BlobService

UPLOADER_PATH = "/internal/blob-uploaders"
_UPLOADS_PER_USER = 2 * MOST_DIGESTS


class Uploader(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What one master tells the others after an upload."""

    user: str
    digest: str


def is_restricted(caller: Caller) -> bool:
    """Returns whether the caller is a user who may read only some blobs."""
    return caller.role == "user" and not caller.reads_all


def not_readable(digest: str) -> UnknownBlob:
    """Returns an error that does not tell whether the blob exists."""
    return UnknownBlob(digest, f"there is no blob {digest} that you may read; upload it first")


class Readers:
    """Decides this for one master."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._uploaded: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)

    async def may_read(self, caller: Caller, digest: str) -> bool:
        """Returns whether the caller may read a blob, if it exists."""
        if not is_restricted(caller) or digest in self._uploaded[caller.name]:
            return True
        referenced = self._blobs.referenced
        if any(map(caller.may_read, referenced.jobs(digest))) or digest in self._outside_jobs(caller):
            return True
        await referenced.refresh()
        return any(map(caller.may_read, referenced.jobs(digest)))

    async def check(self, caller: Caller, digest: str) -> None:
        """Errors: UnknownBlob unless the caller may read the blob."""
        if not await self.may_read(caller, digest):
            raise not_readable(digest)

    def readable(self, caller: Caller) -> frozenset[str] | None:
        """Returns the blobs that the caller may read, perhaps without the newest results; None = all."""
        if not is_restricted(caller):
            return None
        referenced = self._blobs.referenced
        of_jobs = [referenced.of_job(job.id) for job in referenced.jobs() if caller.may_read(job)]
        return frozenset(self._uploaded[caller.name]).union(self._outside_jobs(caller), *of_jobs)

    def _outside_jobs(self, caller: Caller) -> set[str]:
        state = self._blobs.state()
        data_sets = (each for each in state.data_sets.values() if not each.user or caller.is_reader(each.user))
        return blobs_of_code(state) | {each.tree.digest for each in data_sets}

    async def note_upload(self, caller: Caller, digest: str) -> None:
        """Records that the caller has sent a blob's bytes, on all masters: another may lead when the job comes."""
        if not is_restricted(caller):
            return
        uploader = Uploader(caller.name, digest)
        self.add(uploader)
        await self._blobs.tell_peers(UPLOADER_PATH, uploader)

    def add(self, uploader: Uploader) -> None:
        """Records an upload on this master."""
        digests = self._uploaded[uploader.user]
        digests[uploader.digest] = None
        digests.move_to_end(uploader.digest)
        if len(digests) > _UPLOADS_PER_USER:
            digests.popitem(last=False)
