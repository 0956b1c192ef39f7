"""Finds a file by its bytes among the stored outputs and checkpoints of tasks (docs/adr/0096).

The state knows only the archive of each task. So archives are listed when somebody searches them, and the listings are
kept in memory.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import logging
import zlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import batched
from operator import methodcaller
from pathlib import Path
from typing import NamedTuple

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.event_loop import Slices
from depalma.common.files import archive, task_files
from depalma.errors import ArchiveError
from depalma.master.blobs.service import BlobService, is_digest
from depalma.master.blobs.store import blob_path
from depalma.model.data.manifests import Bytes, is_chunked

log = logging.getLogger(__name__)

#: All listings together: those of two million files. Beyond it, the oldest are dropped.
MAX_BYTES = 128 * 1024**2
_ENTRY_BYTES, _SEARCHES = 150, 8
#: Archives up to this size are listed many at a time.
_SMALL_BYTES, _AT_ONCE = 256 * 1024, 500
#: A file that is so much larger than its archive consists of holes, and hashing them could take years.
_MOST_HOLES_BYTES = 16 * 1024**3
_READ_S = 60.0
_UNREADABLE = (UnknownBlob, BadBlob, ArchiveError, OSError, zlib.error, ValueError)


class Findings(NamedTuple):
    """What a search has come to. Archives are named by their digests."""

    paths: dict[str, bytes]  #: of the file, in each archive that has it
    unread: set[str]  #: there was no time for these
    unreadable: set[str]


class FileSearch:
    """The listings that one master has made."""

    def __init__(self, most_bytes: int = MAX_BYTES) -> None:
        self._listings: OrderedDict[str, bytes] = OrderedDict()
        self._free_bytes = most_bytes
        #: By unfinished search, its part of each listing, so that it ends even if these do not fit; None = unreadable.
        self._answers: dict[bytes, dict[str, bytes | None]] = {}

    async def find(self, blobs: BlobService, sizes: Mapping[str, int], sha256: str, patience_s: float) -> Findings:
        """Searches archives, which are given with their sizes, the small ones first. The next call goes on."""
        mark = _mark(sha256)
        answers = self._answers[mark] = self._answers.pop(mark, {})
        if len(self._answers) > _SEARCHES:
            del self._answers[next(iter(self._answers))]
        slices = Slices()
        for batch in batched(sizes.keys() & self._listings.keys(), _AT_ONCE, strict=False):
            answers |= {one: _entry_in(self._listings[one], mark) for one in batch if one in self._listings}
            await slices.pause_if_due()
        unread = sorted(sizes.keys() - answers.keys(), key=sizes.__getitem__)
        small = sum(sizes[digest] <= _SMALL_BYTES for digest in unread)
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                for batch in (*batched(unread[:small], _AT_ONCE, strict=False), *zip(unread[small:], strict=True)):
                    read = partial(self._read, blobs, {digest: sizes[digest] for digest in batch}, mark, answers)
                    await blobs.tasks.run(("listing", mark, batch), read)
        paths = {one: entry.removeprefix(mark) for one, entry in answers.items() if entry and one in sizes}
        unreadable = {one for one, entry in answers.items() if entry is None and one in sizes}
        found = Findings(paths, sizes.keys() - answers.keys(), unreadable)
        if not found.unread:  # The next search tries again what could not be read.
            self._answers.pop(mark, None)
        return found

    async def _read(
        self, blobs: BlobService, sizes: dict[str, int], mark: bytes, answers: dict[str, bytes | None]
    ) -> None:
        """Lists archives, for one search and for later ones."""
        small = [digest for digest, size_bytes in sizes.items() if size_bytes <= _SMALL_BYTES and is_digest(digest)]
        listings: dict[str, bytes | None] = {
            **await asyncio.to_thread(_listings_of_small, blobs.store.directory, small)
        }
        others = [digest for digest in sizes if digest not in listings]
        for some in batched(others, 8, strict=False):
            read = await asyncio.gather(*(_listing_of_blob(blobs, digest, sizes[digest]) for digest in some))
            listings.update(zip(some, read, strict=True))
        for digest, listing in listings.items():
            answers[digest] = listing and _entry_in(listing, mark)
            if listing is not None and digest not in self._listings:
                self._listings[digest] = listing
                self._free_bytes -= len(listing) + _ENTRY_BYTES
        while self._free_bytes < 0:
            self._free_bytes += len(self._listings.popitem(last=False)[1]) + _ENTRY_BYTES


# A listing has for each file a mark and then its path. Only a mark has a NUL, so one search in bytes finds it.


def _mark(sha256: str) -> bytes:
    return b"\0" + sha256[:32].encode()


def _entry_in(listing: bytes, mark: bytes) -> bytes:
    """Returns the mark and the path of the first file that has this mark; nothing if there is none."""
    start = listing.find(mark)
    return b"" if start < 0 else listing[start : end if (end := listing.find(0, start + 1)) > 0 else None]


def _listings_of_small(store: Path, digests: Iterable[str]) -> dict[str, bytes]:
    """Lists those of these archives that this master has, and that are sound."""
    listings = {}
    for digest in digests:
        with suppress(*_UNREADABLE):
            listings[digest] = listing_of(blob_path(store, digest).read_bytes())
    return listings


def listing_of(source: archive.Packed, largest_bytes: float = _MOST_HOLES_BYTES) -> bytes:
    """Lists any archive, without the files that are larger than `largest_bytes`. Errors: ArchiveError, OSError."""
    files = archive.files_in(source, task_files.LIMITS)
    return b"".join(
        _mark(_sha256_of(chunks)) + name.encode(errors="surrogateescape")
        for name, size_bytes, chunks in files
        if size_bytes <= largest_bytes
    )


def _sha256_of(chunks: Iterable[bytes]) -> str:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


async def _listing_of_blob(blobs: BlobService, digest: str, size_bytes: int) -> bytes | None:
    """Lists an archive wherever it is; None if it cannot be read. A large one is not copied to this master."""
    # The reads of a stream run in the default executor, so waiting for them in one of its threads could deadlock.
    thread = ThreadPoolExecutor(1, thread_name_prefix="listing")
    try:
        if is_chunked(digest):
            manifest = await blobs.read_chunked(digest, methodcaller("manifest", digest))
            source: bytes | _Stream = _Stream(blobs.stream(manifest, 0, manifest.size_bytes))
        else:
            source = await blobs.read(digest)
        largest_bytes = _MOST_HOLES_BYTES + task_files.LIMITS.ratio * size_bytes
        return await asyncio.wrap_future(thread.submit(listing_of, source, largest_bytes))
    except _UNREADABLE as error:
        log.info("the files in blob %s cannot be listed: %r", digest[:12], error)
        return None
    finally:
        thread.shutdown(wait=False)


class _Stream(io.BufferedIOBase):
    """Lets a thread read what the event loop fetches."""

    def __init__(self, pieces: AsyncIterator[Bytes]) -> None:
        self._pieces, self._piece, self._loop = pieces, io.BytesIO(), asyncio.get_running_loop()

    def read(self, size: int | None = -1, /) -> bytes:
        if not (data := self._piece.read(size)):
            self._piece = io.BytesIO(asyncio.run_coroutine_threadsafe(self._next(), self._loop).result(_READ_S))
        return data or self._piece.read(size)

    async def _next(self) -> Bytes:
        return await anext(self._pieces, b"")
