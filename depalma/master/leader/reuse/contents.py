"""Reads what stored archives and trees contain, without the times that make equal files into different blobs."""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Iterable
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

import msgspec
from blake3 import blake3
from msgspec.structs import replace

from depalma.common.blob_files.errors import UnknownBlob
from depalma.common.blob_files.tree_reading import read_index
from depalma.common.files import archive, gzip_blocks, names, task_files
from depalma.common.files.trees import Kind, Member, TreeIndex
from depalma.errors import ArchiveError
from depalma.master.blobs.service import BlobService
from depalma.model.data.manifests import Manifest, is_chunked

#: What reading a blob may raise, or a damaged argument in it. None of that may end this leader and every next one.
UNREADABLE = (UnknownBlob, ArchiveError, OSError, ValueError, IndexError)
#: The leader unpacks an archive only to name the files that differ, and only up to this size.
MAX_LISTED_BYTES = 256 * 1024**2
_REMEMBERED = 100_000
#: By path, what identifies a file, a link or a directory.
Listing = dict[str, bytes]


class Stored(NamedTuple):
    """Files in the store."""

    digest: str
    is_tree: bool = False  #: otherwise they are an archive


class Contents:
    """Remembers the digests of the contents of the blobs that were read last."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._digests: OrderedDict[Stored, bytes] = OrderedDict()
        self._indexes: WeakValueDictionary[str, TreeIndex] = WeakValueDictionary()
        self._reading: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def digest_of(self, files: Stored) -> bytes:
        """Returns a digest that is equal for equal names, bytes, links and rights to execute. Errors: UNREADABLE."""
        if (digest := self._digests.pop(files, None)) is None:
            if files.is_tree:
                digest = await asyncio.to_thread(_digest_of_listing, await self.listing_of_tree(files.digest))
            else:  # An archive of an earlier release has no such digest, and equals only itself.
                digest = (
                    gzip_blocks.digest_in(await self.head(files.digest, gzip_blocks.HEAD_BYTES))
                    or files.digest.encode()
                )
        self._digests[files] = digest
        if len(self._digests) > _REMEMBERED:
            self._digests.popitem(last=False)
        return digest

    async def listing_of(self, files: Stored) -> Listing | None:
        """Returns the entries of a tree, or the files of an archive; None if they cannot be read, or are too large."""
        with contextlib.suppress(*UNREADABLE):
            if files.is_tree:
                return await self.listing_of_tree(files.digest)
            if not is_chunked(files.digest) or (await self._manifest(files.digest)).size_bytes <= MAX_LISTED_BYTES:
                return await asyncio.to_thread(_listing_of_archive, await self._blobs.fetch(files.digest))
        return None

    async def listing_of_tree(self, digest: str) -> Listing:
        """Reads the index of a tree, and none of its files. Errors: UNREADABLE."""
        return await asyncio.to_thread(listing_of_members, (await self.index_of(digest)).members())

    async def index_of(self, digest: str) -> TreeIndex:
        """Returns a tree's index. Its users share it, since 100,000 files take 50 MB. Errors: UNREADABLE."""
        async with self._reading.setdefault(digest, asyncio.Lock()):
            if (index := self._indexes.get(digest)) is None:
                index = await self._blobs.read_chunked(digest, partial(read_index, digest=digest))
                self._indexes[digest] = index
            return index

    async def head(self, digest: str, size_bytes: int) -> bytes:
        """Returns the first bytes of a blob. Errors: UNREADABLE."""
        if not is_chunked(digest):
            return (await self._blobs.read(digest))[:size_bytes]
        manifest = await self._manifest(digest)
        parts = self._blobs.stream(manifest, 0, min(size_bytes, manifest.size_bytes))
        return b"".join([part async for part in parts])

    async def _manifest(self, digest: str) -> Manifest:
        manifest: Manifest = await self._blobs.read_chunked(digest, methodcaller("manifest", digest))
        return manifest


def listing_of_members(members: Iterable[tuple[str, Member]]) -> Listing:
    """Returns the listing of members of a tree, which are given with their paths."""
    return {
        path + "/" * (entry.kind == Kind.DIRECTORY): msgspec.msgpack.encode(
            (entry.kind, entry.fingerprint, entry.link_text, entry.sparse_extents)
        )
        for path, (entry, _, _) in members
    }


def _digest_of_listing(listing: Listing) -> bytes:
    digest = blake3()
    for entry in listing.items():
        digest.update(msgspec.msgpack.encode(entry))
    return digest.digest()


def _listing_of_archive(path: Path) -> Listing:
    listing = {}
    for name, _, chunks in archive.files_in(path, replace(task_files.LIMITS, size_bytes=8 * MAX_LISTED_BYTES)):
        digest = blake3()
        for chunk in chunks:
            digest.update(chunk)
        listing[names.escaped(name)] = digest.digest()
    return listing
