"""Stores the plain blobs that callers send, and counts their bytes towards the quota as they arrive.

Any master takes a plain blob, but only the leader knows all that a user stores, so a follower asks the leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

import msgspec

from depalma.common.blob_files.errors import OverQuota
from depalma.master.api.caller import Caller
from depalma.master.blobs.admission import is_charged
from depalma.master.blobs.service import BlobService
from depalma.model.data.attachments import Digest
from depalma.model.data.manifests import Bytes

ADMISSION_PATH = "/internal/admitted-uploads"
_ANSWER_S = 2.0
#: The leader stops counting an upload of which it sees no sign, so a slow upload is admitted again this often.
_RENEW_S = 20.0


class AdmissionRequest(msgspec.Struct, frozen=True):
    """Asks a master to count `size_bytes` of an upload towards the caller's quota."""

    caller: Caller
    digest: Digest
    size_bytes: int | None  #: None: the upload has failed


async def refusal_of(blobs: BlobService, request: AdmissionRequest) -> str:
    """Counts an upload towards its caller's quota on this master. Returns why it is refused, or an empty string."""
    if request.size_bytes is None:
        blobs.admission.abandon_upload(request.caller, request.digest)
        return ""
    try:
        await blobs.admission.admit_upload(request.caller, request.digest, request.size_bytes)
    except OverQuota as error:
        return str(error)
    return ""


async def store_inline(blobs: BlobService, caller: Caller, data: bytes) -> str:
    """Stores bytes that came inside a submission, and returns their digest. Errors: as `PlainUpload.store`."""

    async def body() -> AsyncIterator[Bytes]:
        yield data

    digest = await blobs.store.digest_of(data)
    await PlainUpload(blobs, caller, digest).store(body())
    blobs.admission.note_named(digest)
    return digest


class PlainUpload:
    """One upload. `leader` is the id of the leader, if that is another master."""

    def __init__(self, blobs: BlobService, caller: Caller, digest: str, leader: str | None = None) -> None:
        self._blobs = blobs
        self._caller = caller
        self._digest = digest
        self._leader = leader

    async def store(self, body: AsyncIterator[Bytes], declared_bytes: int = 0) -> bool:
        """Stores the body as a durable blob, within the caller's quota.

        Returns whether the blob was new on this master.

        Errors: OverQuota, BadBlob, NoMajority.
        """
        if not is_charged(self._caller):
            return await self._blobs.put(body, self._digest, declared_bytes)
        if declared_bytes:
            await self._count(declared_bytes)
        try:
            return await self._blobs.put(self._counted(body, declared_bytes), self._digest, declared_bytes)
        except BaseException:
            await self._count(None)
            raise

    async def _counted(self, body: AsyncIterator[Bytes], declared_bytes: int) -> AsyncIterator[Bytes]:
        """Yields the pieces of an upload's body, and counts their bytes towards the caller's quota.

        The count is renewed when the body outgrows its declared size, and every _RENEW_S, since the leader stops
        counting an upload of which it hears nothing.
        """
        arrived_bytes, counted_s = 0, time.monotonic()
        async for piece in body:
            arrived_bytes += len(piece)
            if arrived_bytes > declared_bytes or time.monotonic() - counted_s > _RENEW_S:
                await self._count(max(arrived_bytes, declared_bytes))
                counted_s = time.monotonic()
            yield piece

    async def _count(self, size_bytes: int | None) -> None:
        """Counts `size_bytes` towards the quota; None releases the count of a failed upload. Errors: OverQuota."""
        if refusal := await self._ask(AdmissionRequest(self._caller, self._digest, size_bytes)):
            raise OverQuota(refusal)

    async def _ask(self, request: AdmissionRequest) -> str:
        """Asks the leader to admit the upload, or decides here if it does not answer. Returns the refusal, if any."""
        if self._leader is not None:
            with contextlib.suppress(TimeoutError):
                asking = self._blobs.ask_peer(self._leader, ADMISSION_PATH, msgspec.msgpack.encode(request))
                if answer := await asyncio.wait_for(asking, _ANSWER_S):
                    return msgspec.msgpack.decode(answer, type=str)
            self._leader = None  # The leader is down, so this master judges by what it knows.
        return await refusal_of(self._blobs, request)
