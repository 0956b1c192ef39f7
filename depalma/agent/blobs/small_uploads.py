"""Uploads small blobs together, since a request costs each master more than storing one does."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

import msgspec

from depalma.agent.blobs.blob_cache import Cost
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.model import Payload
from depalma.model.data.digests import is_chunked

log = logging.getLogger(__name__)

_SMALL_BYTES, _MOST_BLOBS = 16 * 1024, 64
#: A small part of the work that the leader queues ahead on a host.
_COLLECT_S = 0.05


class SmallUploads:
    """`is_busy` tells whether tasks wait for a slot here, so that none stands idle while blobs are collected."""

    def __init__(self, blobs: BlobTransfer, is_busy: Callable[[], bool]) -> None:
        self._blobs = blobs
        self._is_busy = is_busy
        self._collecting: list[str] = []  #: the digests for the next request
        self._requests = SharedTasks()

    async def store(self, blob: Payload) -> bool:
        """Returns True when a pinned blob is on a majority of masters. Otherwise it needs an upload of its own."""
        if blob.size_bytes > _SMALL_BYTES or is_chunked(blob.digest):
            return False
        if not 0 < len(self._collecting) < _MOST_BLOBS:
            self._collecting = []
        self._collecting.append(blob.digest)
        return await self._requests.run(id(self._collecting), partial(self._send, self._collecting))

    async def _send(self, digests: list[str]) -> bool:
        await asyncio.sleep(_COLLECT_S if self._is_busy() else 0)
        if self._collecting is digests:
            self._collecting = []
        cache = self._blobs.cache
        try:
            contents = await asyncio.to_thread(lambda: {one: (cache.directory / one).read_bytes() for one in digests})
            if not self._blobs.is_linked.is_set():  # See `plain_blobs.NOT_ADMITTED`.
                return False
            await self._blobs.ask_leader("small-blobs", msgspec.to_builtins({"contents": contents}))
        except (BadBlob, UnknownBlob, OSError) as error:
            log.info("%d small blobs cannot be stored together: %s", len(digests), error)
            return False
        for digest in digests:
            cache.note_use(digest, Cost.FETCH)
        return True
