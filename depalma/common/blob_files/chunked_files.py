"""The chunked blobs in one directory, of a master or of a host.

    DIGEST            the bytes; the file gets this name only when every chunk has been verified
    DIGEST.manifest   its manifest
    DIGEST.part       the bytes so far, with holes; verified again when a later process resumes it

Hashing and disk access run in threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import errno
import heapq
import logging
import os
import shutil
import time
from collections import Counter
from collections.abc import Callable, Container, Iterator
from functools import partial
from pathlib import Path
from typing import IO

from depalma.common.blob_files.errors import BadBlob, NoRoom, UnknownBlob, Unreachable
from depalma.common.blob_files.shared_tasks import SharedTasks
from depalma.common.files.durable import sync_to_disk
from depalma.model.data.digests import is_chunked, is_digest
from depalma.model.data.manifests import BATCH_BYTES, Bytes, Chunk, Manifest, chunk_hash
from depalma.model.protocols.blobs import INTERRUPTED

log = logging.getLogger(__name__)
_libc = ctypes.CDLL(None)

#: Looks for a chunk elsewhere on this machine. It is called in a thread, and what it returns is verified.
Reuse = Callable[[Chunk], Bytes | None]

#: How long a reader waits for chunks that are on their way to this machine.
ARRIVAL_S = 10.0
#: An interrupted transfer can be resumed for this long, or for the shorter time if its space is needed.
RESUMABLE_S, RESUMABLE_IF_FULL_S = 6 * 3600.0, 60.0
#: So many blobs of the most similar size are searched for chunks. An index of all chunks would grow with the disk.
_SIMILAR_BLOBS = 16
_CACHED_MANIFESTS = 8
#: A blob that was hashed this recently is passed on as it is. Receivers verify it in any case; a sender does so only to
#: notice that its disk has damaged it.
FRESH_S = 60.0
_RESERVE_BYTES = 256 * 1024 * 1024
_SLOW_TO_FREE_BYTES = 8 * 1024 * 1024
_SYNC_FILE_RANGE_WRITE = 2


def budget_of(directory: Path, configured_bytes: int) -> int:
    """Returns the budget for blobs: the setting, or for 0 a quarter of the file system."""
    return configured_bytes or shutil.disk_usage(directory).total // 4


def manifest_path(blob: Path) -> Path:
    """Returns where the manifest of a blob's file is."""
    return blob.with_suffix(".manifest")


def read_manifest(blob: Path) -> Manifest:
    """Returns the verified manifest of a blob's file. Errors: BadBlob, OSError."""
    return Manifest(manifest_path(blob).read_bytes(), blob.stem)


def verify_file(blob: Path, progress: Callable[[], None] = lambda: None) -> None:
    """Reads a blob's whole file. Errors: BadBlob if it or its manifest is damaged; OSError."""
    manifest = read_manifest(blob)
    if blob.stat().st_size != manifest.size_bytes or _wrong_chunks(blob, manifest, progress):
        raise BadBlob(f"the bytes of blob {manifest.digest} do not match its digest")


def drop_from_page_cache(blob: Path) -> None:
    """Lets the kernel reuse the memory that holds a synced file. This is only advice, and cannot fail."""
    with contextlib.suppress(OSError), blob.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class _Incoming:
    """A blob of which chunks are still to arrive."""

    def __init__(self, manifest: Manifest, missing: set[int], will_sync: bool) -> None:
        self.manifest = manifest
        self.missing = missing
        self.will_sync = will_sync
        self.active_s = time.monotonic()


class ChunkedFiles:
    """Receives, verifies and reads blobs chunk by chunk. With `synced`, a blob is on disk before it counts as here.

    `on_change` is called with the digest of each blob that has become complete, or is gone.
    """

    def __init__(self, directory: Path, *, synced: bool, on_change: Callable[[str], None] = lambda _: None) -> None:
        self._directory = directory
        self._synced = synced
        self._on_change = on_change
        self.sizes: dict[str, int] = {}  #: of the complete blobs
        self.part_sizes: dict[str, int] = {}  #: the final sizes of the incomplete blobs
        self._verified: dict[str, int] = {}  #: the time of each file's last change when it was found to be sound
        #: Blobs that an earlier process has not synced, and that this one has not found to be sound yet.
        self.maybe_unwritten: set[str] = set()
        self._incoming: dict[str, _Incoming] = {}
        self._expected: Counter[str] = Counter()  #: by digest, the open `expecting` blocks
        self._arrived = asyncio.Event()  #: wakes the readers that wait for chunks
        self._freeing: dict[asyncio.Future[None], int] = {}  #: the sizes of deleted files that still take space
        self._tasks = SharedTasks()
        self._manifests: dict[str, Manifest] = {}  #: those that were last read from disk, the oldest first
        self._load()
        #: What blobs leave free on the disk, for the tasks of a host or the log of a master.
        self.reserve_bytes = min(shutil.disk_usage(directory).total // 50, _RESERVE_BYTES)

    def _load(self) -> None:
        """Finds the complete and partial blobs in the directory, and deletes leftover manifests."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        names = set(os.listdir(self._directory))
        for name in names:
            digest, _, suffix = name.partition(".")
            if not (is_digest(digest) and is_chunked(digest)):
                continue
            if not suffix:
                self.sizes[digest] = self.path(digest).stat().st_size
            elif suffix == "part":
                self.part_sizes[digest] = self._part(digest).stat().st_size
            elif digest not in names and f"{digest}.part" not in names:
                (self._directory / name).unlink()
        if self._synced and names:
            sync_to_disk(self._directory)  # a killed process may have renamed a file, and not synced that

    async def close(self) -> None:
        """Cancels the preparing, finishing and verifying of blobs that is under way."""
        await self._tasks.close()

    def path(self, digest: str) -> Path:
        """Returns the path of a blob's file, whether it exists or not. Errors: BadBlob if this is no digest."""
        if not is_digest(digest):
            raise BadBlob(f"{digest[:80]!r} is not a digest")
        return self._directory / digest

    def _part(self, digest: str) -> Path:
        return self.path(digest).with_suffix(".part")

    def has_any_of(self, digest: str) -> bool:
        """Returns whether the blob, or a part of it, is here."""
        return digest in self.sizes or digest in self.part_sizes

    def is_arriving(self, digest: str) -> bool:
        """Returns whether the blob is being fetched or uploaded."""
        incoming = self._incoming.get(digest)
        is_written = incoming is not None and time.monotonic() - incoming.active_s < RESUMABLE_IF_FULL_S
        return is_written or digest in self._expected or ("begin", digest) in self._tasks

    # ------------------------------------------------------------ receiving

    @contextlib.contextmanager
    def expecting(self, digest: str) -> Iterator[None]:
        """Makes readers wait for a blob even before its manifest is here."""
        self._expected[digest] += 1
        try:
            yield
        finally:
            self._expected -= Counter([digest])
            self._wake_readers()

    async def begin(
        self,
        manifest: Manifest,
        reusable: Container[str] | None = None,
        reuse: Reuse | None = None,
        *,
        will_sync: bool = False,
    ) -> list[int]:
        """Reserves the space for a blob, fills in what this machine has already, and returns the missing chunks.

        `reusable`: the only blobs that chunks may be copied from. With `will_sync` or `synced`, chunks go to the disk
        as they arrive, which leaves little for the sync at the end. Errors: NoRoom.
        """
        digest = manifest.digest
        if await self.is_sound(digest):
            return []
        if digest not in self._incoming:
            begin = partial(self._begin, manifest, reusable, reuse, will_sync or self._synced)
            await self._tasks.run(("begin", digest), begin)
        incoming = self._incoming.get(digest)
        return sorted(incoming.missing) if incoming else []

    async def _begin(
        self, manifest: Manifest, reusable: Container[str] | None, reuse: Reuse | None, will_sync: bool
    ) -> None:
        """Creates or resumes a blob's partial file, and fills it with the chunks that this machine has.

        Errors: NoRoom.
        """
        digest, size_bytes = manifest.digest, manifest.size_bytes
        # The space of deleted files counts as free, but cannot be allocated until they are closed.
        if self._freeing:
            await asyncio.wait(self._freeing)
        if digest not in self.part_sizes and size_bytes > self.spare_bytes() - self._promised_bytes():
            raise NoRoom(f"the disk of {self._directory} has no room for {size_bytes:,} bytes")
        bases = self._similar(manifest, reusable)
        self.part_sizes[digest] = size_bytes
        with self._writing(digest):
            missing = await asyncio.to_thread(_prepare_part, self._part(digest), manifest, bases, reuse, will_sync)
        self._incoming[digest] = _Incoming(manifest, missing, will_sync)
        if digest in self.sizes:  # a task here has made the same bytes meanwhile
            self._discard_part(digest)
        self._wake_readers()

    def _similar(self, manifest: Manifest, reusable: Container[str] | None) -> list[Path]:
        """Returns the files of the blobs closest in size to a new one, which may share chunks with it."""
        newest_first = reversed(self.sizes) if len(manifest) > 1 else ()
        others = (other for other in newest_first if reusable is None or other in reusable)
        similar = heapq.nsmallest(
            _SIMILAR_BLOBS, others, key=lambda other: abs(self.sizes[other] - manifest.size_bytes)
        )
        return list(map(self.path, similar))

    async def has_most_chunks(self, manifest: Manifest, reusable: Container[str] | None) -> bool:
        """Returns whether `begin` would find at least half of a blob's chunks in other blobs."""
        bases = self._similar(manifest, reusable)

        def search() -> bool:
            wanted, found = {chunk.hash for chunk in manifest}, set[bytes]()
            for base in bases:
                with contextlib.suppress(BadBlob, OSError):  # It has just been deleted, or is damaged.
                    found.update(read_manifest(base).offsets_of(wanted))
            return 2 * len(found) >= len(wanted)

        return bool(bases) and await asyncio.to_thread(search)

    def _promised_bytes(self) -> int:
        """Returns the space for blobs that have just been begun, as far as their files do not take it yet."""
        promised_bytes = 0
        for digest, size_bytes in self.part_sizes.items():
            if ("begin", digest) in self._tasks:
                promised_bytes += size_bytes
                with contextlib.suppress(OSError):
                    promised_bytes -= min(size_bytes, self._part(digest).stat().st_blocks * 512)
        return promised_bytes

    async def write(self, digest: str, numbers: list[int], data: Bytes) -> None:
        """Verifies and stores chunks of a blob that was begun. Errors: BadBlob, NoRoom."""
        incoming = self._incoming.get(digest)
        if incoming is None and digest not in self.sizes:
            raise _interrupted(digest)
        manifest = await self.manifest(digest)
        will_sync = incoming is not None and incoming.will_sync

        def verify_and_write() -> None:
            manifest.verified(numbers, data)
            # The part is gone if another sender has completed the blob. If it was deleted instead, `finish` fails.
            with contextlib.suppress(FileNotFoundError):
                _write_chunks(self._part(digest), _runs(manifest, numbers), data, flush=will_sync)

        with self._writing(digest):
            await asyncio.to_thread(verify_and_write)
        if incoming is not None:
            incoming.missing.difference_update(numbers)
            incoming.active_s = time.monotonic()
            self._wake_readers()

    def missing_count(self, digest: str) -> int | None:
        """Returns how many chunks are still to arrive; None if the blob was not begun."""
        return len(self._incoming[digest].missing) if digest in self._incoming else None

    def has_all_chunks(self, digest: str) -> bool:
        """Returns whether `finish` can be called."""
        return digest in self.sizes or self.missing_count(digest) == 0

    async def finish(self, digest: str) -> None:
        """Gives a blob whose chunks have all arrived its final name. Errors: BadBlob, NoRoom."""
        if not self.has_all_chunks(digest):
            raise _interrupted(digest)
        if digest not in self.sizes:
            await self._tasks.run(("finish", digest), lambda: self._finish(digest))

    async def _finish(self, digest: str) -> None:
        """Renames a complete partial file into place; durably and with its manifest, if `synced`."""

        def rename() -> None:
            if self._synced:
                sync_to_disk(self._part(digest))
                sync_to_disk(manifest_path(self.path(digest)))
            self._part(digest).rename(self.path(digest))
            if self._synced:
                sync_to_disk(self._directory)

        with self.expecting(digest), self._writing(digest):
            await asyncio.to_thread(rename)
            self._completed(digest)

    async def adopt(self, file: Path, manifest: Manifest) -> None:
        """Moves in a file from which the manifest has just been computed, without a sync. Errors: OSError."""
        if await self.is_sound(manifest.digest):
            file.unlink()
            return
        path = self.path(manifest.digest)
        manifest_path(path).write_bytes(manifest.encoded)
        file.rename(path)
        self._completed(manifest.digest)

    def _completed(self, digest: str) -> None:
        """Registers a blob whose file has just got its final name as complete and verified."""
        status = self.path(digest).stat()
        self.sizes[digest] = status.st_size
        self._verified[digest] = status.st_mtime_ns
        self.maybe_unwritten.discard(digest)
        self._discard_part(digest)
        self._on_change(digest)

    @contextlib.contextmanager
    def _writing(self, digest: str) -> Iterator[None]:
        """Turns a disk error into NoRoom, or an interrupted upload, and discards the partial file.

        After a failed write the page cache may show bytes that the disk does not have.
        """
        try:
            yield
        except OSError as error:
            self._discard_part(digest)
            if isinstance(error, FileNotFoundError):
                raise _interrupted(digest) from error
            raise NoRoom(f"{self._directory} cannot be written: {error.strerror}") from error

    def _wake_readers(self) -> None:
        """Wakes all readers that wait for chunks, so that they check again. Later ones wait on a new event."""
        self._arrived.set()
        self._arrived = asyncio.Event()

    # ------------------------------------------------------------ reading

    async def manifest(self, digest: str) -> Manifest:
        """Returns a blob's manifest. Errors: UnknownBlob."""
        await self._wait_for(digest, [])
        if digest in self._incoming:
            return self._incoming[digest].manifest
        if (manifest := self._manifests.get(digest)) is None:
            with self._reading(digest):
                manifest = self._manifests[digest] = await asyncio.to_thread(read_manifest, self.path(digest))
            if len(self._manifests) > _CACHED_MANIFESTS:
                del self._manifests[next(iter(self._manifests))]
        return manifest

    async def read(self, digest: str, numbers: list[int], *, always_verify: bool = False) -> bytes:
        """Returns chunks, and waits for those that are on their way. Errors: UnknownBlob, BadBlob."""
        manifest = await self.manifest(digest)
        manifest.check_batch(numbers)
        await self._wait_for(digest, numbers)

        path = self.path(digest) if digest in self.sizes else self._part(digest)
        is_fresh = self.is_fresh(digest) and not always_verify

        def read_and_verify() -> bytes:
            try:
                data = _read_chunks(path, manifest, numbers)
            except FileNotFoundError:  # the part may just have got its final name
                data = _read_chunks(self.path(digest), manifest, numbers)
            if not is_fresh:
                manifest.verified(numbers, data)
            return data

        with self._reading(digest):
            return await asyncio.to_thread(read_and_verify)

    def is_fresh(self, digest: str) -> bool:
        """Returns whether this machine has hashed the blob so recently that it need not do so again."""
        if digest not in self.sizes:
            return self.is_arriving(digest)
        try:
            status = self.path(digest).stat()
        except OSError:
            return False
        return self._verified.get(digest) == status.st_mtime_ns and 0 <= time.time() - status.st_mtime < FRESH_S

    async def _wait_for(self, digest: str, numbers: list[int]) -> None:
        """Waits until a blob's manifest and these chunks are here, for as long as it is arriving, up to ARRIVAL_S.

        Errors: UnknownBlob.
        """

        def are_here() -> bool:
            incoming = self._incoming.get(digest)
            return digest in self.sizes or (incoming is not None and incoming.missing.isdisjoint(numbers))

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ARRIVAL_S):
                while not are_here() and self.is_arriving(digest):
                    await self._arrived.wait()
        if not are_here():
            raise UnknownBlob(digest, f"this machine does not have blob {digest}")

    async def is_sound(self, digest: str, *, read_again: bool = False) -> bool:
        """Returns whether a blob is here and undamaged.

        Its file is hashed at the first call, after it has changed, and with `read_again`. Errors: Unreachable.
        """
        if digest not in self.sizes:
            return False
        with contextlib.suppress(OSError):
            if not read_again and self._verified.get(digest) == self.path(digest).stat().st_mtime_ns:
                return True
        return await self._tasks.run(("verify", digest), lambda: self._verify(digest))

    async def _verify(self, digest: str) -> bool:
        """Hashes a blob's whole file, and returns whether it is sound. A damaged one becomes a partial file again."""
        with contextlib.suppress(UnknownBlob), self._reading(digest):
            changed_ns = self.path(digest).stat().st_mtime_ns
            await asyncio.to_thread(verify_file, self.path(digest))
            self._verified[digest] = changed_ns
            self.maybe_unwritten.discard(digest)
        return digest in self.sizes

    @contextlib.contextmanager
    def _reading(self, digest: str) -> Iterator[None]:
        """Turns damage found during the block into UnknownBlob, and other errors of the system into Unreachable.

        A damaged blob becomes a partial file again, so that only its damaged chunks have to be fetched.
        """
        try:
            yield
        except (BadBlob, OSError) as error:
            if isinstance(error, OSError) and error.errno not in (errno.ENOENT, errno.EIO):
                # Such as too many open files: the blob is sound, and may be the last copy.
                raise Unreachable(f"blob {digest[:12]} cannot be read now: {error.strerror}") from error
            self._incoming.pop(digest, None)
            if digest in self.sizes:
                self._log_damage(digest, error)
                self.part_sizes[digest] = self.sizes.pop(digest)
                self._verified.pop(digest, None)
                with contextlib.suppress(OSError):
                    self.path(digest).rename(self._part(digest))
                    os.utime(self._part(digest))
                self._on_change(digest)
            raise UnknownBlob(digest, f"this machine's copy of blob {digest} is damaged: {error}") from error

    def _log_damage(self, digest: str, error: BadBlob | OSError) -> None:
        """Logs a damaged blob. That is no error for an unsynced cached copy, which a power cut can damage."""
        is_disk_error = isinstance(error, OSError) and error.errno == errno.EIO
        if digest in self.maybe_unwritten and not is_disk_error:
            log.info("the cached blob %s is incomplete, as is usual after a power cut: %s", digest, error)
        else:
            log.error("blob %s is damaged on disk: %s", digest, error)

    # ------------------------------------------------------------ deleting

    def remove(self, digest: str) -> None:
        """Deletes a blob. Errors: OSError."""
        self._unlink(self.path(digest))
        self.sizes.pop(digest, None)
        self._verified.pop(digest, None)
        self._discard_part(digest)
        self._on_change(digest)

    def remove_parts(self, idle_s: float) -> None:
        """Deletes what is left of transfers that were interrupted at least so long ago."""
        for digest in list(self.part_sizes):
            try:
                is_old = time.time() - self._part(digest).stat().st_mtime >= idle_s
            except OSError:
                is_old = True
            if is_old and not self.is_arriving(digest):
                self._discard_part(digest)

    def _discard_part(self, digest: str) -> None:
        """Deletes a blob's partial file, and its manifest too unless the complete blob is here."""
        self._incoming.pop(digest, None)
        self.part_sizes.pop(digest, None)
        with contextlib.suppress(OSError):
            self._unlink(self._part(digest))
            if digest not in self.sizes:
                manifest_path(self.path(digest)).unlink()
        self._wake_readers()

    def _unlink(self, path: Path) -> None:
        """Deletes a file, if it exists, without blocking the event loop.

        Freeing gigabytes takes seconds, and happens when the last file descriptor is closed. So the file is held open
        while it is unlinked, and a thread closes it.
        """
        with contextlib.suppress(FileNotFoundError):
            descriptor = os.open(path, os.O_RDONLY)
            try:
                path.unlink()
            finally:
                size_bytes = os.fstat(descriptor).st_size
                if size_bytes < _SLOW_TO_FREE_BYTES:
                    os.close(descriptor)
                else:
                    closing = asyncio.get_running_loop().run_in_executor(None, os.close, descriptor)
                    self._freeing[closing] = size_bytes
                    closing.add_done_callback(self._freeing.pop)

    def spare_bytes(self) -> int:
        """Returns the free space beyond what a master's log, or a host's tasks, need. It may be negative."""
        return shutil.disk_usage(self._directory).free + sum(self._freeing.values()) - self.reserve_bytes


def _interrupted(digest: str) -> BadBlob:
    return BadBlob(f"chunks of blob {digest[:12]} are missing; send its manifest to learn which", code=INTERRUPTED)


def _runs(manifest: Manifest, numbers: list[int]) -> list[tuple[int, int]]:
    """Returns the offset and size of each chunk, or a single pair if the chunks are consecutive."""
    if numbers and numbers == list(range(numbers[0], numbers[0] + len(numbers))):
        return [(manifest[numbers[0]].offset, manifest.size_of(numbers))]
    return [(chunk.offset, chunk.size_bytes) for chunk in map(manifest.__getitem__, numbers)]


def _read_chunks(path: Path, manifest: Manifest, numbers: list[int]) -> bytes:
    with path.open("rb", buffering=0) as file:
        return b"".join(os.pread(file.fileno(), size_bytes, offset) for offset, size_bytes in _runs(manifest, numbers))


def _write_chunks(path: Path, runs: list[tuple[int, int]], data: Bytes, *, flush: bool) -> None:
    """Writes consecutive pieces of `data` at the (offset, size) pairs of `runs`.

    `flush` starts the write-back at once.
    """
    with path.open("r+b") as file:
        rest = memoryview(data)
        for offset, size_bytes in runs:
            file.seek(offset)
            file.write(rest[:size_bytes])
            rest = rest[size_bytes:]
        if flush and runs:
            _start_write_back(file, runs[0][0])


def _start_write_back(file: IO[bytes], begin: int) -> None:
    """Has Linux begin to write a file to disk, from `begin` up to its position. The pages stay in memory for readers.

    This promises nothing. Errors are left to the sync that follows.
    """
    offset, count = ctypes.c_int64(begin), ctypes.c_int64(file.tell() - begin)
    _libc.sync_file_range(file.fileno(), offset, count, _SYNC_FILE_RANGE_WRITE)


def _wrong_chunks(path: Path, manifest: Manifest, progress: Callable[[], None] = lambda: None) -> set[int]:
    """Returns the numbers of the chunks in a file that do not match their hashes. Calls `progress` after each chunk."""
    wrong = set()
    with path.open("rb") as file:
        for number, chunk in enumerate(manifest):
            if chunk_hash(file.read(chunk.size_bytes)) != chunk.hash:
                wrong.add(number)
            progress()
    return wrong


def _prepare_part(part: Path, manifest: Manifest, bases: list[Path], reuse: Reuse | None, will_sync: bool) -> set[int]:
    """Creates or resumes a partial file at its full size, and returns the chunks that are still missing.

    Chunks are copied from the blobs in `bases` and from `reuse`, if they match their hashes. Blocks.
    """
    missing = _wrong_chunks(part, manifest) if part.exists() else set(range(len(manifest)))
    manifest_path(part).write_bytes(manifest.encoded)
    part.touch()
    with part.open("r+b") as file:
        file.truncate(manifest.size_bytes)
        if manifest.size_bytes:
            os.posix_fallocate(file.fileno(), 0, manifest.size_bytes)  # a full disk shows now, not after an hour

        def fill_from(find: Reuse) -> None:
            unwritten_from = 0
            for number in sorted(missing):
                chunk = manifest[number]
                data = find(chunk)
                if data is not None and len(data) == chunk.size_bytes and chunk_hash(data) == chunk.hash:
                    file.seek(chunk.offset)
                    file.write(data)
                    missing.remove(number)
                    if will_sync and chunk.offset - unwritten_from >= BATCH_BYTES:
                        _start_write_back(file, unwritten_from)
                        unwritten_from = file.tell()

        wanted = {manifest[number].hash for number in missing}
        for base in bases:
            with _chunks_in(base, wanted) as find:
                if find is not None:
                    fill_from(find)
        if reuse is not None:
            fill_from(reuse)
    return missing


@contextlib.contextmanager
def _chunks_in(blob: Path, wanted: set[bytes]) -> Iterator[Reuse | None]:
    """Gives a function that reads the wanted chunks from a blob's file; None if the blob has none or cannot be read."""
    try:
        offsets = read_manifest(blob).offsets_of(wanted)
        file = blob.open("rb", buffering=0)
    except BadBlob, OSError:  # it has just been deleted, or is damaged
        yield None
        return

    def read(chunk: Chunk) -> bytes | None:
        return os.pread(file.fileno(), chunk.size_bytes, offsets[chunk.hash]) if chunk.hash in offsets else None

    with file:
        yield read if offsets else None
