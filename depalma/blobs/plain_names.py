"""Computes the SHA-256 of a chunked blob, by which the code log shows an archive."""

from __future__ import annotations

import asyncio
import hashlib
from operator import methodcaller
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from depalma.blobs.service import BlobService


class PlainNames:
    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs

    async def name_of(self, digest: str) -> str:
        """Returns the SHA-256 of a chunked blob. Errors: UnknownBlob, BadBlob."""
        manifest = await self._blobs.read_chunked(digest, methodcaller("manifest", digest))
        found = hashlib.sha256()
        async for data in self._blobs.stream(manifest, 0, manifest.size_bytes):
            await asyncio.to_thread(found.update, data)
        return found.hexdigest()
