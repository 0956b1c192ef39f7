"""Second names for chunked blobs, for clients and agents before 0.4, which verify what they download by its SHA-256.

Each name is a symbolic link to the blob's digest. All masters keep it while the blob is referenced, since a client may
download a result hours after it was told of it.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
from collections.abc import Container, Mapping
from operator import methodcaller
from typing import TYPE_CHECKING

import msgspec

from depalma.blob_files.errors import BadBlob, UnknownBlob
from depalma.model import Payload
from depalma.model.attachments import Digest
from depalma.model.digests import is_chunked
from depalma.model.features import LEVEL_0_1, Capability

if TYPE_CHECKING:
    from depalma.blobs.service import BlobService

log = logging.getLogger(__name__)

PLAIN_NAME_PATH = "/internal/blob-names"


class PlainName(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The SHA-256 of the bytes of a chunked blob."""

    sha256: Digest
    digest: Digest


def is_old_client(headers: Mapping[str, str]) -> bool:
    """Returns whether a request may be from a client that knows no chunked blobs. Other programs name themselves."""
    level = Capability.USER_AGENT if "User-Agent" in headers else LEVEL_0_1
    return level < Capability.CHUNKED_BLOBS


class PlainNames:
    """The names that one master knows."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._directory = blobs.store.directory / "names"
        self._directory.mkdir(mode=0o700, exist_ok=True)
        self._digests = {link.name: os.readlink(link) for link in self._directory.iterdir() if link.is_symlink()}
        self._names = {digest: name for name, digest in self._digests.items()}

    def resolve(self, name: str, *, for_agent: bool) -> str:
        """Returns the digest of the chunked blob that a name stands for, or else the name itself."""
        for entry in self._blobs.state().code:  # these names are in the state, and so on every master
            if entry.digest == name:
                return entry.blob
        return name if for_agent or self._blobs.has(name) else self._digests.get(name, name)

    async def rename(self, payload: Payload | None) -> Payload | None:
        """Returns a payload under its SHA-256. One that cannot be read stays as it is, and its download fails."""
        if payload is None or not is_chunked(payload.digest):
            return payload
        try:
            return Payload(digest=await self.name_of(payload.digest), size_bytes=payload.size_bytes)
        except (UnknownBlob, BadBlob) as error:
            log.warning("blob %s cannot be named for an older client: %s", payload.digest, error)
            return payload

    async def name_of(self, digest: str) -> str:
        """Returns the SHA-256 of a chunked blob. Errors: UnknownBlob, BadBlob."""
        if digest not in self._names:
            await self._blobs.tasks.run(("name", digest), lambda: self._compute(digest))
        return self._names[digest]

    async def _compute(self, digest: str) -> None:
        """Hashes a chunked blob's bytes, and records that SHA-256 as its second name on all masters."""
        manifest = await self._blobs.read_chunked(digest, methodcaller("manifest", digest))
        found = hashlib.sha256()
        async for data in self._blobs.stream(manifest, 0, manifest.size_bytes):
            await asyncio.to_thread(found.update, data)
        name = PlainName(found.hexdigest(), digest)
        await self._blobs.tell_peers(PLAIN_NAME_PATH, name)
        self.add(name)

    def add(self, name: PlainName) -> None:
        """Records a chunked blob's second name on this master, in memory and as a symbolic link."""
        self._digests[name.sha256], self._names[name.digest] = name.digest, name.sha256
        self._blobs.use(name.digest)
        with contextlib.suppress(OSError):  # it exists; or the disk is full, and it lasts only until a restart
            (self._directory / name.sha256).symlink_to(name.digest)

    def keep_only(self, referenced: Container[str]) -> None:
        """Deletes the second names of blobs that are not referenced, and have not been used for their grace period."""
        for name, digest in list(self._digests.items()):
            if digest not in referenced and digest not in self._blobs.used_s:
                del self._digests[name]
                self._names.pop(digest, None)
                with contextlib.suppress(OSError):
                    (self._directory / name).unlink()
