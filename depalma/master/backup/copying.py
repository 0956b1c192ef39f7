"""Copies a backup to the second place, `settings.backup_dir`. Any call may block for ever on a dead file server."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable
from pathlib import Path

from depalma.errors import DepalmaError
from depalma.master.backup.directory import BackupDirectory
from depalma.master.backup.errors import Damaged
from depalma.master.backup.hosted_blobs import Source, commit_with_hosted
from depalma.master.backup.manifest import ChunkedBlob, Manifest


def mount_point(place: Path, last_mount: str, fstab: Path = Path("/etc/fstab")) -> str:
    """Returns the mount point of the disk that holds `place`. `last_mount` is that of the last successful copy.

    Errors: DepalmaError if the directory is missing, or if a disk that fstab or `last_mount` expects is not mounted. A
    copy into a bare mount point would look safe, but be on the master's own disk.
    """
    if not os.path.isdir(f"{place}/."):  # the dot wakes an automounter
        raise DepalmaError("there is no such directory; mount or create it")
    place = place.resolve()
    mounted = _mount_points(Path("/proc/self/mounts"))
    expected = _mount_points(fstab) | {last_mount}
    for directory in map(str, (place, *place.parents)):
        if directory in mounted or directory == "/":
            break
        if directory in expected:
            raise DepalmaError(f"nothing is mounted at {directory}; mount it, or set another backup_dir")
    return directory


def _mount_points(table: Path) -> set[str]:
    """Returns the mount points in a table of fstab's format, with their octal escapes decoded."""
    try:
        rows = [line.split() for line in os.fsdecode(table.read_bytes()).splitlines()]
    except FileNotFoundError, PermissionError:
        return set()
    escaped = (row[1] for row in rows if len(row) > 1 and not row[0].startswith("#"))
    return {os.path.normpath(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), each)) for each in escaped}


def copy(
    manifest: Manifest, source: BackupDirectory, target: BackupDirectory, download: Source
) -> tuple[Manifest, list[str]]:
    """Copies the files of a backup that the target lacks, and commits it there. Returns as `commit_with_hosted`.

    The target has its own room for the blobs of hosts, so it may get more or fewer of them. Errors: DepalmaError,
    OSError.
    """
    if manifest.secrets and target.root.stat().st_mode & 0o077:
        raise DepalmaError(f"others may look into {target.root}; run chmod 700 on it, or set backup_secrets: false")

    def copy_files(digests: Iterable[str]) -> None:
        for digest in digests:
            if target.size(digest) != manifest.sizes[digest]:
                try:
                    with source.path(digest).open("rb") as file:
                        target.add(file, digest)
                except Damaged:
                    source.path(digest).unlink()  # The source is damaged. Without it, the next backup saves it anew.
                    raise

    def copy_or_download(digest: str, directory: BackupDirectory, room_bytes: int) -> ChunkedBlob | None:
        if blob := manifest.chunked_blobs.get(digest):
            if manifest.sizes[blob.data] > room_bytes:
                return None
            with contextlib.suppress(Damaged, FileNotFoundError):
                copy_files(blob.files)
                return blob
        return download(digest, directory, room_bytes)

    of_master = manifest.without_hosted()
    copy_files(of_master.sizes)
    return commit_with_hosted(of_master, target, copy_or_download)
