"""One master's blob files: `DIR/aa/rest` for the blob whose SHA-256 is `aarest`, and chunked ones in `DIR/chunked`.

A file gets its final name only when all its bytes are on disk and match the digest, so every blob that is there after a
power failure is complete. Disk access and hashing run on a small pool of threads, never on the event loop.
"""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
import shutil
import threading
from collections.abc import AsyncIterable, AsyncIterator, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from io import BufferedReader
from pathlib import Path

from depalma.common.blob_files.chunked_files import ChunkedFiles
from depalma.common.files.durable import sync_to_disk
from depalma.model.data.digests import BadBlob, is_chunked, is_digest
from depalma.model.data.manifests import Bytes

__all__ = ["BadBlob", "BlobStore", "blob_path", "is_digest"]

CHUNK_BYTES = 1024 * 1024
#: Chunked blobs leave a twentieth of the disk free, but at most this much. Plain blobs may use half of that, so small
#: jobs go on when large data has filled the disk. The other half is for the log and its snapshots alone.
_RESERVE_BYTES, _RESERVE_PART = 4 * 1024**3, 20
#: Pages that were written this far before the end of a file have usually reached the disk, and can leave the cache.
_UNWRITTEN_BYTES = 16 * CHUNK_BYTES
_CHUNKED = "chunked"


def reserve_of(directory: Path) -> int:
    """Returns the bytes of a master's disk that large blobs leave free, for small ones and the log."""
    return min(shutil.disk_usage(directory).total // _RESERVE_PART, _RESERVE_BYTES)


def blob_path(directory: Path, digest: str) -> Path:
    """Returns where a store in this directory has a blob."""
    return directory / _name_of(digest)


def _name_of(digest: str) -> str:
    return f"{_CHUNKED}/{digest}" if is_chunked(digest) else f"{digest[:2]}/{digest[2:]}"


def _close_opened(opening: Future[BufferedReader]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


class BlobStore:
    """The blob files of one master. Disk errors raise OSError; incomplete files are never visible."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._temporary = directory / "tmp"
        self._finishing: set[str] = set()  #: digests whose file is being renamed, and may not be durable yet
        self._directories: set[Path] = set()  #: the subdirectories whose names are synced to disk
        self._number = 0
        self.chunked = ChunkedFiles(directory / _CHUNKED, synced=True)
        self.chunked.reserve_bytes = reserve_of(directory)
        self._prepare()
        self._executor = ThreadPoolExecutor(4, thread_name_prefix="blobs")

    def _prepare(self) -> None:
        """Removes unfinished uploads, and syncs directories in which a killed process may have left new names."""
        self._temporary.mkdir(parents=True, exist_ok=True, mode=0o700)
        for leftover in self._temporary.iterdir():
            leftover.unlink()
        self._directories.update(self.directory.glob("[0-9a-f][0-9a-f]"))
        for directory in self._directories:
            if any(directory.iterdir()):
                sync_to_disk(directory)
        sync_to_disk(self.directory)
        sync_to_disk(self.directory.parent)

    def path(self, digest: str) -> Path:
        """Returns the path of a blob's file, whether it exists or not. Errors: ValueError if this is no digest."""
        if not is_digest(digest):
            raise ValueError(f"{digest!r} is not a SHA-256")
        return blob_path(self.directory, digest)

    def size(self, digest: str) -> int | None:
        """Returns the blob's length in bytes; None if it is not here, complete and durable."""
        if digest in self._finishing or (is_chunked(digest) and digest not in self.chunked.sizes):
            return None
        try:  # Making a `Path` takes longer than asking the disk, and reuse asks for each task.
            return os.path.getsize(f"{self.directory}/{_name_of(digest)}") if is_digest(digest) else None
        except FileNotFoundError:
            return None

    async def digests(self) -> list[str]:
        """Returns the digests of all blobs here, in no particular order."""
        return await self._run(self._list)

    def _list(self) -> list[str]:
        directories = (directory for directory in self.directory.iterdir() if len(directory.name) == 2)
        names = (directory.name + file.name for directory in directories for file in directory.iterdir())
        return [name for name in (*names, *os.listdir(self.directory / _CHUNKED)) if is_digest(name)]

    def close(self) -> None:
        """Waits for running disk operations."""
        self._executor.shutdown()

    async def put(self, stream: AsyncIterable[Bytes], digest: str, limit_bytes: int, *, spare: bool = False) -> None:
        """Stores the stream's bytes under `digest`, durably, or changes nothing. Errors: BadBlob, OSError.

        `spare`: a copy that is seldom read, and should not fill the page cache.
        """
        if is_chunked(digest):
            raise BadBlob(f"{digest} is the digest of a chunked blob, whose upload begins with its manifest")
        target = self.path(digest)
        self._number += 1
        writer = _Writer(self._temporary / f"{digest}.{self._number}", spare)
        chunks: list[Bytes] = []
        waiting = total = 0
        try:
            async for chunk in stream:
                total += len(chunk)
                if total > limit_bytes:
                    raise BadBlob(f"more than {limit_bytes} bytes, the size limit of blobs", code="too_large")
                chunks.append(chunk)
                waiting += len(chunk)
                if waiting >= CHUNK_BYTES:
                    self._check_reserve(waiting)
                    await self._run(writer.write, chunks)
                    chunks, waiting = [], 0
            self._check_reserve(waiting)
            self._finishing.add(digest)
            await self._run(self._finish, writer, chunks, digest, target)
        except BaseException:
            await asyncio.shield(self._run(writer.abort))
            raise
        finally:
            self._finishing.discard(digest)

    def _check_reserve(self, size_bytes: int) -> None:
        """Raises ENOSPC if writing this much would take the part of the disk that is reserved for the Raft log."""
        if size_bytes > self.chunked.spare_bytes() + self.chunked.reserve_bytes // 2:
            raise OSError(errno.ENOSPC, "the rest of the disk is reserved for the log", str(self.directory))

    def _finish(self, writer: _Writer, chunks: list[Bytes], digest: str, target: Path) -> None:
        """Completes a blob's file under its final name, after creating and syncing its subdirectory if that is new."""
        if target.parent not in self._directories:
            target.parent.mkdir(exist_ok=True, mode=0o700)
            sync_to_disk(self.directory)
            self._directories.add(target.parent)
        writer.finish(chunks, digest, target)

    async def read(self, digest: str) -> bytes:
        """Returns the bytes. Errors: FileNotFoundError; BadBlob if they are damaged (the file is moved aside)."""
        return await self._run(self._read, digest)

    async def check(self, digest: str) -> None:
        """Verifies the whole file. Errors: as `read`."""
        await self._run(self._check, digest)

    async def chunks(self, digest: str) -> AsyncIterator[bytes]:
        """Yields the bytes in chunks. Errors: FileNotFoundError."""
        path = self.path(digest)
        opening = self._executor.submit(lambda: path.open("rb"))
        try:
            file = await asyncio.wrap_future(opening)
            while chunk := await self._run(file.read, CHUNK_BYTES):
                yield chunk
        finally:
            opening.add_done_callback(_close_opened)  # After a cancellation, the thread may still be opening it.

    async def digest_of(self, data: bytes) -> str:
        """Returns the SHA-256 of `data`."""
        if len(data) <= CHUNK_BYTES // 4:
            return hashlib.sha256(data).hexdigest()
        return await self._run(lambda: hashlib.sha256(data).hexdigest())

    async def _run[**P, T](self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._executor, lambda: function(*args, **kwargs))

    def _read(self, digest: str) -> bytes:
        """Reads a blob's file; a plain blob that does not match its digest is moved aside. Blocks. Errors: BadBlob."""
        data = self.path(digest).read_bytes()
        # A chunked blob is verified by `BlobService.fetch`.
        if not is_chunked(digest) and hashlib.sha256(data).hexdigest() != digest:
            self._move_aside(digest)
        return data

    def _check(self, digest: str) -> None:
        """Hashes a plain blob's file, and moves it aside if it is damaged. Blocks. Errors: BadBlob."""
        with self.path(digest).open("rb") as file:
            found = hashlib.file_digest(file, "sha256").hexdigest()
        if found != digest:
            self._move_aside(digest)

    def _move_aside(self, digest: str) -> None:
        """Renames a damaged blob's file, so that the blob counts as missing and is fetched again.

        Always raises BadBlob.
        """
        path = self.path(digest)
        aside = path.with_name(path.name + ".damaged")
        path.rename(aside)
        raise BadBlob(f"blob {digest} is damaged on disk; moved to {aside}")


class _Writer:
    """A file that the pool's threads write. It has a lock because `abort` may be called during a write."""

    def __init__(self, path: Path, spare: bool) -> None:
        self._path = path
        self._spare = spare
        self._lock = threading.Lock()
        self._hash = hashlib.sha256()
        self._file = path.open("xb", buffering=0)

    def write(self, chunks: list[Bytes]) -> None:
        """Appends chunks to the file, and has the kernel start to write them to disk.

        For a copy that is seldom read (`spare`), earlier pages are also dropped from the page cache.
        """
        with self._lock:
            begin = self._file.tell()
            self._write(chunks)
            # Linux starts to write these pages, which leaves little for the fsync, and frees those that it has written.
            begin = max(0, begin - _UNWRITTEN_BYTES) if self._spare else begin
            os.posix_fadvise(self._file.fileno(), begin, 0, os.POSIX_FADV_DONTNEED)

    def finish(self, chunks: list[Bytes], digest: str, target: Path) -> None:
        """Makes the file durable under its final name, or raises BadBlob."""
        with self._lock:
            self._write(chunks)
            if self._hash.hexdigest() != digest:
                raise BadBlob(f"the bytes have SHA-256 {self._hash.hexdigest()}, not {digest}")
            os.fsync(self._file.fileno())
            self._file.close()
            self._path.rename(target)
            sync_to_disk(target.parent)

    def abort(self) -> None:
        with self._lock:
            self._file.close()
            self._path.unlink(missing_ok=True)

    def _write(self, chunks: list[Bytes]) -> None:
        data = chunks[0] if len(chunks) == 1 else b"".join(chunks)
        self._hash.update(data)
        rest = memoryview(data)
        while rest:
            rest = rest[self._file.write(rest) :]
