"""The file operations that journal and snapshots need: the `Disk` protocol, and a real directory that implements it.

Tests use a simulated disk, which loses what was not synced.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from depalma.common.files.durable import sync_to_disk
from depalma.consensus.errors import DirectoryInUse, DiskFailed

_LOCK_FILE = "lock"
#: A child forked to write a snapshot also holds the lock until it has closed the inherited files. It dies with its
#: parent, but a moment later.
_LOCK_WAIT_S = 2.0
#: the space of files of this size or more is freed by a thread
LARGE_BYTES = 1 << 20


class AppendFile(Protocol):
    """A file whose content only grows."""

    def write(self, data: bytes) -> None:
        """Append all of `data`. Raises OSError; the file may then hold a part of it."""
        ...

    def reserve(self, size: int) -> None:
        """Put up to `size` zeros behind the end, which later writes replace: syncing these changes no metadata.

        The zeros stay in the file after a crash. Raises OSError.
        """
        ...

    def sync(self) -> None:
        """Return when everything written is on disk. Raises OSError; the data may then be lost."""
        ...

    def close(self) -> None:
        """Close the file without syncing it."""
        ...


class Disk(Protocol):
    """One directory of files. Every method may raise OSError."""

    def names(self) -> list[str]:
        """The names of all files, sorted."""
        ...

    def path(self, name: str) -> str:
        """The path to show to users."""
        ...

    def read(self, name: str) -> bytes:
        """The whole file."""
        ...

    def size(self, name: str) -> int: ...

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """At most `size` bytes from `offset` on."""
        ...

    def create(self, name: str) -> AppendFile:
        """A new empty file, replacing one of that name."""
        ...

    def append(self, name: str) -> AppendFile:
        """Open an existing file to append to it."""
        ...

    def truncate(self, name: str, size: int) -> None:
        """Cut the file to `size` bytes, durably."""
        ...

    def rewrite(self, name: str, offset: int, data: bytes) -> None:
        """Write the same bytes that the file already holds there; durable after a sync of the file."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename atomically; durable after `sync_dir`."""
        ...

    def remove(self, name: str) -> None:
        """Delete the file; durable after `sync_dir`."""
        ...

    def sync_dir(self) -> None:
        """Return when all creations, renames and removals so far are on disk."""
        ...


@contextmanager
def disk_errors(action: str, path: str) -> Iterator[None]:
    """Turn an OSError into DiskFailed, which stops the replica."""
    try:
        yield
    except OSError as error:
        raise DiskFailed(action, path, error) from error


class _File:
    __slots__ = ("_end", "_fd", "_reserved_to")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._end = self._reserved_to = os.lseek(fd, 0, os.SEEK_END)

    def write(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            written = os.write(self._fd, view)
            self._end += written
            view = view[written:]

    def reserve(self, size: int) -> None:
        # Not fallocate: the first write to each of its blocks still changes metadata.
        self._reserved_to = self._end + os.pwrite(self._fd, bytes(size), self._end)

    def sync(self) -> None:
        os.fdatasync(self._fd)

    def close(self) -> None:
        """Close the file without syncing it, after cutting off the reserved zeros that were not overwritten."""
        if self._fd >= 0:
            if self._reserved_to > self._end:
                with suppress(OSError):  # the disk has failed; zeros do no harm
                    os.ftruncate(self._fd, self._end)
            os.close(self._fd)
            self._fd = -1


class FileDisk:
    """A real directory, locked by one process at a time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = -1

    def open(self) -> None:
        """Make the directory (mode 0700) if need be and lock it. Raises DirectoryInUse, OSError."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock = os.open(self._directory / _LOCK_FILE, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        give_up_at = time.monotonic() + _LOCK_WAIT_S
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() >= give_up_at:
                    os.close(lock)
                    raise DirectoryInUse(str(self._directory)) from None
            time.sleep(0.02)
        self._lock = lock

    def close(self) -> None:
        """Release the lock."""
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def names(self) -> list[str]:
        return sorted(name for name in os.listdir(self._directory) if name != _LOCK_FILE)

    def path(self, name: str) -> str:
        return os.path.join(self._directory, name)

    def read(self, name: str) -> bytes:
        with open(self.path(name), "rb") as file:
            return file.read()

    def size(self, name: str) -> int:
        return os.stat(self.path(name)).st_size

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        fd = os.open(self.path(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.pread(fd, size, offset)
        finally:
            os.close(fd)

    def create(self, name: str) -> _File:
        flags = os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_CLOEXEC
        return _File(os.open(self.path(name), flags, 0o600))

    def append(self, name: str) -> _File:
        return _File(os.open(self.path(name), os.O_WRONLY | os.O_CLOEXEC))

    def truncate(self, name: str, size: int) -> None:
        fd = os.open(self.path(name), os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.ftruncate(fd, size)
            os.fsync(fd)
        finally:
            os.close(fd)

    def rewrite(self, name: str, offset: int, data: bytes) -> None:
        fd = os.open(self.path(name), os.O_WRONLY | os.O_CLOEXEC)
        try:
            view = memoryview(data)
            while view:
                written = os.pwrite(fd, view, offset)
                view, offset = view[written:], offset + written
        finally:
            os.close(fd)

    def rename(self, old: str, new: str) -> None:
        os.rename(self.path(old), self.path(new))

    def remove(self, name: str) -> None:
        """Delete the file; durable after `sync_dir`. A thread frees the space of a large one."""
        path = self.path(name)
        if os.stat(path).st_size < LARGE_BYTES:
            os.unlink(path)
            return
        # Freeing some hundred MiB takes a tenth of a second, and happens when the last descriptor is closed; a thread
        # does that. (Truncating in steps would be gentler, but the file may still be read.)
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.unlink(path)
        finally:
            threading.Thread(target=os.close, args=(fd,), name="free space", daemon=True).start()

    def sync_dir(self) -> None:
        sync_to_disk(self._directory)
