"""A directory with the backups of one master. Everything blocks; one process at a time may write.

```
NAME.backup     a manifest, as JSON in gzip; written last, so a backup is there completely or not at all
files/DIGEST    what manifests name, shared between them
```
"""

from __future__ import annotations

import contextlib
import errno
import gzip
import hashlib
import io
import os
import shutil
import zlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import IO
from urllib.parse import quote

import msgspec

from depalma.common.files.durable import sync_to_disk
from depalma.master.backup.errors import Damaged
from depalma.master.backup.manifest import Manifest
from depalma.master.jobarchive.files import BALLAST_BYTES

#: In a master's own directory.
DIRECTORY = "backups"
ENDING = ".backup"
FILES = "files"
_CHUNK_BYTES = 1 << 20
#: A sync of much more would hold up the syncs of the log on the same disk, and look like a hang on a slow one.
_SYNC_CHUNKS = 16


def copy_name(cluster: str, master_id: str) -> str:
    """Returns the name of a master's directory in the second place."""
    return quote(f"{cluster}-{master_id}", safe="")


def read_manifest(path: Path) -> Manifest:
    """Reads the manifest of a backup from its `.backup` file. Errors: Damaged, OSError."""
    return decode_manifest(path.read_bytes(), path)


def encode_manifest(manifest: Manifest) -> bytes:
    return gzip.compress(msgspec.json.encode(manifest), 1)


def decode_manifest(data: bytes, path: Path) -> Manifest:
    """Returns the manifest in these bytes. Errors: Damaged, which names `path`."""
    try:
        return msgspec.json.decode(gzip.decompress(data), type=Manifest)
    except (gzip.BadGzipFile, EOFError, zlib.error, msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Damaged(f"{path} is damaged: {error}") from error


class BackupDirectory:
    """The backups of one master, whose files are stored under their SHA-256.

    `progress` is called after each disk operation, so that a hanging disk can be told from a slow one. Errors of all
    methods: OSError.
    """

    def __init__(
        self, root: Path, progress: Callable[[], None] = lambda: None, *, reserve_bytes: int = 2 * BALLAST_BYTES
    ) -> None:
        self.root = root
        self.progress = progress
        self._files = root / FILES
        self.reserve_bytes = reserve_bytes

    def create(self) -> None:
        """Creates the directory, but not its parent, which may be missing because a disk is not mounted."""
        for directory in (self.root, self._files):
            directory.mkdir(mode=0o700, exist_ok=True)

    def path(self, digest: str) -> Path:
        """Returns where a file is, or would be."""
        return self._files / digest

    def manifests(self) -> list[Manifest]:
        """Returns the backups whose manifests are sound, newest first."""
        found = []
        for path in self._manifest_files():
            with contextlib.suppress(Damaged):
                found.append(read_manifest(path))
        return sorted(found, key=lambda manifest: manifest.order, reverse=True)

    def size(self, digest: str) -> int | None:
        """Returns the length of a file; None if it is not here."""
        self.progress()
        try:
            return self.path(digest).stat().st_size
        except FileNotFoundError:
            return None

    def is_sound(self, digest: str) -> bool:
        """Returns whether a file is here and matches its digest."""
        return self._matches(self.path(digest), digest)

    def add(self, source: IO[bytes], expected: str = "") -> str:
        """Stores a file, verifies it by reading it back, and returns its digest.

        Errors: also Damaged, if `expected` is given and the digest differs.
        """
        return self.add_pieces(iter(lambda: source.read(_CHUNK_BYTES), b""), expected)

    def add_pieces(self, pieces: Iterable[bytes], expected: str = "") -> str:
        """Stores the file that these pieces make, as `add` does."""
        new = self._files / f"new-{os.getpid()}"
        try:
            digest = self._write(new, pieces)
            if expected not in ("", digest):
                raise Damaged(f"the file {expected} does not match its checksum")
            new.replace(self.path(digest))
        finally:
            new.unlink(missing_ok=True)
        return digest

    def add_bytes(self, data: bytes) -> str:
        """Stores bytes, unless they are here, and returns their digest."""
        digest = hashlib.sha256(data).hexdigest()
        return digest if self.is_sound(digest) else self.add(io.BytesIO(data))

    def link(self, source: Path, digest: str) -> bool:
        """Adds an immutable file by a hard link, or else by a copy. Returns False if it is missing or damaged."""
        if self.size(digest) is not None:
            return True
        if not self._matches(source, digest):
            return False
        self._link(source, digest)
        return True

    def link_new(self, source: Path) -> str:
        """Adds an immutable file as `link` does, and returns its SHA-256, or "" if the file is missing.

        The link replaces a copy that was fetched while only hosts had the file, and so frees its room.
        """
        digest = self._sha256(source)
        if digest:
            self._link(source, digest)
        return digest

    def _link(self, source: Path, digest: str) -> None:
        """Stores a file under its digest by a hard link, or by a copy where no link can be made."""
        new = self._files / f"link-{os.getpid()}"
        try:
            os.link(source, new)
            new.replace(self.path(digest))
        except OSError:  # another file system, or one without links
            with source.open("rb") as file:
                self.add(file, digest)
        finally:
            new.unlink(missing_ok=True)  # A rename does nothing if both names are links to one file.

    def commit(self, manifest: Manifest) -> None:
        """Writes the manifest of a backup whose files are stored, which makes the backup appear atomically."""
        new = self._files / f"new-{os.getpid()}"
        self._write(new, [encode_manifest(manifest)])
        _sync_if_supported(self._files)
        new.replace(self.root / f"{manifest.name}{ENDING}")
        _sync_if_supported(self.root)

    def keep_only(self, manifests: Iterable[Manifest]) -> None:
        """Deletes all backups except these, and then the files that none of these refers to."""
        by_name = {manifest.name: manifest for manifest in manifests}
        for path in self._manifest_files():
            if path.stem not in by_name:
                path.unlink()
        _sync_if_supported(self.root)
        for name in set(os.listdir(self._files)).difference(*(manifest.sizes for manifest in by_name.values())):
            if not name.startswith("."):  # NFS keeps deleted files that are still open under such names
                self.path(name).unlink()
                self.progress()

    def scrub(self, part: int, parts: int) -> None:
        """Verifies one of `parts` slices of the files, and deletes the damaged ones so that they are saved again."""
        for name in os.listdir(self._files):
            if zlib.crc32(os.fsencode(name)) % parts == part and len(name) == 64 and not self.is_sound(name):
                self.path(name).unlink(missing_ok=True)

    def check_room(self) -> None:
        """Raises ENOSPC if free space is below the reserve for the log and the archive, which may share the disk."""
        if (free_bytes := shutil.disk_usage(self.root).free) < self.reserve_bytes:
            words = f"{free_bytes >> 20} MiB are free, and backups leave {self.reserve_bytes >> 20} MiB"
            raise OSError(errno.ENOSPC, f"the disk is full: {words}; make room")

    def _manifest_files(self) -> list[Path]:
        return [path for path in self.root.iterdir() if path.suffix == ENDING]

    def _write(self, path: Path, chunks: Iterable[bytes]) -> str:
        """Writes and syncs a private file, verifies it by reading it back, and returns its SHA-256."""
        found = hashlib.sha256()
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            for number, chunk in enumerate(chunks, 1):
                self.check_room()
                file.write(chunk)
                found.update(chunk)
                if number % _SYNC_CHUNKS == 0:
                    os.fsync(file.fileno())
                self.progress()
            file.flush()
            os.fsync(file.fileno())
            # Drop the page cache, so that the check below reads the disk itself.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        if not self._matches(path, found.hexdigest()):
            raise OSError(errno.EIO, "the disk does not return what was written; check it")
        return found.hexdigest()

    def _matches(self, path: Path, digest: str) -> bool:
        return self._sha256(path) == digest

    def _sha256(self, path: Path) -> str:
        """Returns the SHA-256 of a file, or "" if it is missing or the disk cannot read it."""
        found = hashlib.sha256()
        try:
            with path.open("rb") as file:
                while chunk := file.read(_CHUNK_BYTES):
                    found.update(chunk)
                    self.progress()
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EIO):
                raise
            return ""
        return found.hexdigest()


def _sync_if_supported(directory: Path) -> None:
    try:
        sync_to_disk(directory)
    except OSError as error:
        if error.errno != errno.EINVAL:  # some network file systems cannot sync directories
            raise
