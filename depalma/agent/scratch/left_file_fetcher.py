"""Fetches the files that a job has left on some host, for the tasks that take them as inputs."""

from __future__ import annotations

import asyncio
import contextlib
import time

import msgspec

from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.agent.blobs.trees import FETCH_FOR_S
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.errors import ArchiveError
from depalma.model.protocols.agents import JobOutput
from depalma.model.protocols.blobs import FILES_GONE, HOST_AWAY, NOT_PACKED, PACKED_FOR_S, LeftFilesWanted, Packed

_PAUSE_S = 0.25


class HostAway(BlobUnavailable):
    """The host that has the files does not answer, and may come back."""


class LeftFileFetcher:
    """Remembers the archives that it has fetched, so the further tasks of a sweep need neither leader nor host."""

    def __init__(self, blobs: BlobTransfer) -> None:
        self._blobs = blobs
        self._fetched: dict[tuple[LeftFilesWanted, str], Packed] = {}  #: by the hash of the attempts, too

    async def fetch(self, output: JobOutput, pins: contextlib.ExitStack) -> Packed:
        """Brings the archive into the cache, and pins it. Errors: ArchiveError if files are gone; BlobUnavailable."""
        cache, wanted = self._blobs.cache, LeftFilesWanted(output.job, output.left_on, output.task)
        self._fetched = {key: packed for key, packed in self._fetched.items() if packed.digest in cache.chunked.sizes}
        packed = self._fetched.get((wanted, output.attempts_hash)) or await self._have_packed(wanted)
        pins.enter_context(cache.pinned(packed.digest))
        asking = asyncio.create_task(self._keep_asking(wanted))
        try:
            await self._blobs.have(packed.digest, FETCH_FOR_S)
        finally:
            asking.cancel()
        self._fetched[wanted, output.attempts_hash] = packed
        return packed

    async def _keep_asking(self, wanted: LeftFilesWanted) -> None:
        """Repeats the request for an archive of leftover files while it is being fetched.

        That keeps the archive pinned on its host, and gets a new leader's permission to fetch it.
        """
        while True:
            await asyncio.sleep(min(PACKED_FOR_S, FETCH_FOR_S) / 3)
            with contextlib.suppress(ArchiveError, BlobUnavailable):  # The transfer fails by itself if it has to.
                await self._have_packed(wanted)

    async def _have_packed(self, wanted: LeftFilesWanted) -> Packed:
        """Asks the leader to have a job's leftover files packed, and polls until the archive is ready."""
        answered_s = time.monotonic()
        while True:
            try:
                answer = await self._blobs.ask_leader("left-files", msgspec.to_builtins(wanted))
            except (BadBlob, UnknownBlob) as error:
                if error.code == FILES_GONE:
                    raise ArchiveError(str(error)) from None
                if error.code == HOST_AWAY:
                    raise HostAway(str(error)) from None
                if error.code == NOT_PACKED or time.monotonic() > answered_s + FETCH_FOR_S:
                    raise BlobUnavailable(str(error)) from None
            else:
                packed, answered_s = msgspec.json.decode(answer, type=Packed), time.monotonic()
                if not packed.pending:
                    return packed
            await asyncio.sleep(_PAUSE_S)
