"""The blobs on this host, in `blobs/cache`, and the disk budget that they share with what is made from them.

Most are a cache. Those with a file `DIGEST.kept` are durable: they are among the `copies` that the cluster relies on,
and are never evicted. The newest checkpoint of a task goes late, since a restore may find it nowhere else. Some
go only if the disk is full (checkpoints/needed_versions.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import os
import shutil
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from depalma.agent.blobs.note_files import NoteFiles
from depalma.agent.monitor.clock import boot_id
from depalma.common.blob_files.chunked_files import RESUMABLE_IF_FULL_S, ChunkedFiles, Reuse, budget_of, manifest_path
from depalma.common.blob_files.errors import NoRoom, UnknownBlob
from depalma.common.blob_files.read_leases import ReadLeases
from depalma.common.files.durable import sync_to_disk
from depalma.model.data.digests import is_chunked, is_digest
from depalma.model.data.manifests import Manifest
from depalma.model.protocols.blobs import Holding

#: Plain blobs are limited by their number, because they are too small to ever reach the budget.
MOST_CACHED = 1_000
#: A task may have fetched 10,000 of them. Deleting all at once would stop the event loop for longer than a lease.
_EVICT_FOR_S = 0.05
#: A fresh result, which may be the only copy, can exceed the budget for this long, so that it can be fetched.
_FRESH_S = 60.0
#: The disk space that is left free for the machine's owner unless running tasks need it; at most 5% of the disk.
_OWNERS_BYTES = 5 * 1024**3


class Derived(NamedTuple):
    """A directory that shares the budget and can be made again, such as an unpacked data set."""

    digest: str  #: of the blob that it was made from, if there is one
    size_bytes: int
    used_at: float  #: seconds since the epoch
    remove: Callable[[], bool]  #: must be quick; returns False if the directory is in use


class Cost(enum.IntEnum):
    """What it takes to get something again. The cheapest is evicted first."""

    NOTHING = 0  #: it has been unpacked
    FETCH = 1
    FETCH_AND_UNPACK = 2
    COMPUTE = 3


@dataclass(slots=True)
class _Entry:
    size_bytes: int
    used_at: float
    cost: Cost = Cost.FETCH


class BlobCache:
    """Knows which blobs are here, and evicts. `in_use` tells whether an attempt or its report still needs a blob."""

    def __init__(
        self,
        root: Path,
        budget_bytes: int,
        in_use: Callable[[str], bool] = lambda _: False,
        on_evicted: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.directory = root / "blobs" / "cache"
        self.notes = NoteFiles(self.directory)
        self.chunked = ChunkedFiles(self.directory, synced=False, on_change=self.note_file)
        #: Each function lists directories, such as unpacked data sets, that share the budget.
        self.derived: list[Callable[[], Iterable[Derived]]] = []
        self.needed_checkpoints: Callable[[], set[str]] = self.notes.newest
        self.spared: set[str] = set()  #: what only a full disk evicts, since a restored cluster may lack it
        self.has_news = asyncio.Event()  #: set when `changes` has something that other hosts may wait for
        self.durable = {path.stem for path in self.directory.glob("*.kept")} & self.chunked.sizes.keys()
        self.chunked.maybe_unwritten = self.chunked.sizes.keys() - self.durable
        self.budget_bytes = min(budget_of(self.directory, budget_bytes), shutil.disk_usage(self.directory).total)
        self.home_bytes = 0  #: the files in users' homes that are no caches, and so cannot be evicted
        self._reads = ReadLeases()  #: the blobs that clients have been reading lately
        self._owners_bytes = min(shutil.disk_usage(self.directory).total // 20, _OWNERS_BYTES)
        self._unsynced_parents = self.directory.parents[:2]  #: They may have been made by this process.
        self._in_use = in_use
        self._on_evicted = on_evicted
        self._entries: dict[str, _Entry] = {}
        self._total_bytes = 0
        self._pinned: Counter[str] = Counter()
        self._changed: set[str] = set()  #: the blobs that the next report to the leader has to list
        self._reported_derived: set[str] = set()
        _drop_doubtful(self.directory, root / "blobs" / "boot", self.notes.by_digest)
        self._note_unknown_files()

    def _note_unknown_files(self) -> None:
        """Indexes the blob files that are in the cache directory but have no entry yet."""
        for digest in filter(is_digest, set(os.listdir(self.directory)) - self._entries.keys()):
            self.note_file(digest)

    def note_file(self, digest: str) -> None:
        """Updates the index, and the changes to report to the leader, after a blob's file has come or gone."""
        if digest in self._entries:
            self._total_bytes -= self._entries.pop(digest).size_bytes
        with contextlib.suppress(OSError):
            if not is_chunked(digest) or digest in self.chunked.sizes:
                status = (self.directory / digest).stat()
                self._entries[digest] = _Entry(status.st_size, status.st_mtime)
                self._total_bytes += status.st_size
        if digest not in self._entries:
            self.release(digest)
            self.notes.remove(digest)
            self._on_evicted(digest)
        self._changed.add(digest)
        if is_chunked(digest):
            self.has_news.set()

    def note_use(self, digest: str, cost: Cost | None = None) -> None:
        """Records that a blob was used now, and perhaps what it would cost to get it again."""
        entry = self._entries.get(digest)
        if entry is not None:
            entry.used_at = time.time()
            if cost is not None:
                entry.cost = cost

    def note_read(self, digest: str) -> None:
        """Records that a client is reading a blob from this host."""
        self._reads.renew(digest)

    def is_in_use(self, digest: str) -> bool:
        """Returns whether a transfer, a client, an attempt or a report needs a blob, which need not be here yet."""
        return digest in self._pinned or digest in self._reads or self._in_use(digest)

    @contextlib.contextmanager
    def pinned(self, digest: str) -> Iterator[None]:
        """Protects a blob from eviction and from `drop` while the block runs. Pins can be nested."""
        self._pinned[digest] += 1
        try:
            yield
        finally:
            # `Counter`'s own subtraction looks at all entries, and a task may pin the outputs of 10,000 others.
            self._pinned[digest] -= 1
            if not self._pinned[digest]:
                del self._pinned[digest]

    def changes(self, *, everything: bool = False) -> dict[str, Holding | None]:
        """Returns the blobs whose state has changed since the last call, for a report to the leader.

        None stands for a blob that is gone. A blob of which only the unpacked directory is left is not readable. With
        `everything`, unchanged blobs are listed too, as a new connection needs.
        """
        derived = {each.digest: each.size_bytes for each in self._derived() if is_chunked(each.digest)}
        digests = (
            {*self._entries, *derived} if everything else self._changed | (derived.keys() ^ self._reported_derived)
        )
        self._changed, self._reported_derived = set(), set(derived)
        self.has_news.clear()

        def holding(digest: str) -> Holding | None:
            if digest in self._entries:
                return Holding(self._entries[digest].size_bytes, is_kept=digest in self.durable)
            return Holding(derived[digest], is_readable=False) if digest in derived else None

        return {digest: holding(digest) for digest in digests}

    def _derived(self) -> list[Derived]:
        return [each for entries in self.derived for each in entries()]

    # ------------------------------------------------------------ receiving, and durable copies

    async def begin(
        self,
        manifest: Manifest,
        reusable: Collection[str] | None = None,
        reuse: Reuse | None = None,
        *,
        will_sync: bool = False,
    ) -> list[int]:
        """Makes room on the disk, and calls `ChunkedFiles.begin`. Errors: NoRoom.

        The budget is enforced only after the transfer, since what is evicted may have most of the chunks.
        """
        lacking_bytes = manifest.size_bytes - self.chunked.spare_bytes()
        if lacking_bytes > 0 and not self.chunked.has_any_of(manifest.digest):
            self.chunked.remove_parts(RESUMABLE_IF_FULL_S)
            if lacking_bytes <= self._evictable_bytes():
                self.evict(room_bytes=manifest.size_bytes)
        return await self.chunked.begin(manifest, reusable, reuse, will_sync=will_sync)

    def room_bytes(self) -> int:
        """Returns the room for more durable copies that this host would have if it evicted everything else."""
        on_disk_bytes = self.chunked.spare_bytes() - self._owners_bytes + self._evictable_bytes()
        return min(self.budget_bytes - self._durable_bytes() - self.home_bytes, on_disk_bytes)

    def _durable_bytes(self) -> int:
        return sum(self._entries[digest].size_bytes for digest in self.durable)

    def _evictable_bytes(self) -> int:
        """Returns the bytes that are in no durable copy: cached blobs, partial transfers and unpacked directories."""
        parts_bytes = sum(self.chunked.part_sizes.values())
        return (
            self._total_bytes - self._durable_bytes() + parts_bytes + sum(each.size_bytes for each in self._derived())
        )

    def check_budget(self, digest: str, size_bytes: int) -> None:
        """Errors: NoRoom if a durable copy of a blob would exceed the budget."""
        if digest not in self.durable and self._durable_bytes() + self.home_bytes + size_bytes > self.budget_bytes:
            raise NoRoom(f"{size_bytes:,} bytes do not fit into its budget of {self.budget_bytes:,} (host_data_bytes)")

    async def make_durable(self, digest: str) -> None:
        """Syncs a chunked blob to disk, and exempts it from eviction. Errors: NoRoom, UnknownBlob, OSError."""
        if digest in self.durable:
            return
        path = self.chunked.path(digest)

        def sync() -> None:
            sync_to_disk(path)
            sync_to_disk(manifest_path(path))
            path.with_suffix(".kept").touch()
            for directory in (self.directory, *self._unsynced_parents):
                sync_to_disk(directory)
            self._unsynced_parents = ()

        await asyncio.to_thread(sync)
        try:
            if digest not in self._entries:
                raise UnknownBlob(digest, f"blob {digest} has turned out to be damaged")
            self.check_budget(digest, self._entries[digest].size_bytes)  # Other copies may have come meanwhile.
        except (UnknownBlob, NoRoom):
            path.with_suffix(".kept").unlink(missing_ok=True)
            raise
        self.durable.add(digest)
        self._changed.add(digest)

    def release(self, digest: str) -> None:
        """Makes a durable copy an ordinary cached blob, which can be evicted."""
        if digest in self.durable:
            self.durable.remove(digest)
            self._changed.add(digest)
            with contextlib.suppress(OSError):
                self.chunked.path(digest).with_suffix(".kept").unlink()

    # ------------------------------------------------------------ removing

    def drop(self, digests: Iterable[str]) -> None:
        """Removes blobs, also durable ones, and what was made from them, unless they are in use."""
        unwanted = set(digests)
        for digest in unwanted & self._entries.keys():
            self._remove(digest)
        for derived in self._derived():
            if derived.digest in unwanted and is_chunked(derived.digest):
                derived.remove()

    def evict(self, is_short: Callable[[], bool] = bool, room_bytes: int = 0) -> None:
        """Evicts until the budget is met, the disk has `room_bytes` to spare, and `is_short()` is False.

        What is cheapest to get again goes first, and among equals the least recently used. Durable copies stay.
        Checkpoints that a restore may need go last, and only if the disk itself lacks room.
        """
        if is_short():  # Users' output is deleted next, so no file of the cache may be overlooked.
            with contextlib.suppress(OSError):
                self._note_unknown_files()
        self._limit_plain_blobs()
        self._reads.forget_expired()
        derived = self._derived()
        excess_bytes = (
            self._total_bytes + self.home_bytes + sum(each.size_bytes for each in derived) - self.budget_bytes
        )
        with contextlib.suppress(OSError):
            excess_bytes = max(excess_bytes, room_bytes + self._owners_bytes - self.chunked.spare_bytes())
        if excess_bytes <= 0 and not is_short():
            return
        candidates = [(Cost.FETCH_AND_UNPACK, each) for each in derived]
        checkpoints, needed = self.notes.newest(), self.needed_checkpoints() | self.spared
        for digest, entry in self._entries.items():
            is_fresh_result = entry.cost is Cost.COMPUTE and time.time() - entry.used_at < _FRESH_S
            if digest not in self.durable and digest not in needed and not is_fresh_result:
                remove = partial(self._remove, digest, keeps_notes=digest in checkpoints)
                # With a higher cost, the checkpoints of jobs that ended long ago would crowd out the data sets.
                cost = Cost.FETCH_AND_UNPACK if digest in checkpoints else entry.cost
                candidates.append((cost, Derived(digest, entry.size_bytes, entry.used_at, remove)))
        for _, candidate in sorted(candidates, key=lambda pair: (pair[0], pair[1].used_at)):
            if excess_bytes <= 0 and not is_short():
                return
            if candidate.remove():
                excess_bytes -= candidate.size_bytes
        for digest in sorted((needed - self.durable) & self._entries.keys(), key=lambda d: self._entries[d].used_at):
            with contextlib.suppress(OSError):
                if is_short() or (room_bytes and self.chunked.spare_bytes() < room_bytes):
                    self._remove(digest, keeps_notes=True)

    def _limit_plain_blobs(self) -> None:
        """Evicts the least recently used plain blobs beyond `MOST_CACHED`. Needed checkpoints do not count."""
        if len(self._entries) - len(self.chunked.sizes) > MOST_CACHED:
            counted = self._entries.keys() - self.chunked.sizes - self.notes.newest()
            counted -= self.needed_checkpoints()
            # A tenth more goes, or each task with a small output would have all of them sorted.
            excess = len(counted) - MOST_CACHED * 9 // 10 if len(counted) > MOST_CACHED else 0
            until_s = time.monotonic() + _EVICT_FOR_S
            for digest in sorted(counted, key=lambda d: self._entries[d].used_at):
                if excess <= 0:
                    return
                if self._remove(digest):
                    excess -= 1
                    if time.monotonic() > until_s:
                        return  # The next call goes on.

    def _remove(self, digest: str, *, keeps_notes: bool = False) -> bool:
        """Deletes a blob unless it is in use, and returns whether it did. `keeps_notes`: its commit notes stay."""
        if digest in self._pinned or self._in_use(digest):
            return False
        if keeps_notes:
            self.notes.keep_beyond_blob(digest)
        try:
            if is_chunked(digest):
                self.chunked.remove(digest)
            else:
                (self.directory / digest).unlink(missing_ok=True)
                self.note_file(digest)
        except OSError:  # a read-only disk
            return False
        return True


def _drop_doubtful(cache: Path, marker: Path, synced: Collection[str]) -> None:
    """Removes incomplete plain blobs, and those from before the last boot that were not synced, and may be zeros.

    Chunked ones are verified before their first use instead. `marker`: the file with the id of the boot.
    """
    boot = boot_id()
    is_same_boot = marker.exists() and marker.read_text().strip() == boot
    for file in cache.glob("*.part" if is_same_boot else "*"):
        if not is_chunked(file.stem) and file.name not in synced:
            file.unlink()
    if not is_same_boot:
        marker.write_text(boot)
