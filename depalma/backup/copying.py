"""Copies a backup to the second place, `settings.backup_dir`. Everything blocks, perhaps for ever."""

from __future__ import annotations

import os
import re
from pathlib import Path

from depalma.backup.directory import BackupDirectory
from depalma.backup.errors import Damaged
from depalma.backup.manifest import Manifest
from depalma.errors import DepalmaError


def mount_point(place: Path, last_mount: str, fstab: Path = Path("/etc/fstab")) -> str:
    """Returns where the disk of a directory is mounted; `last_mount`: where it was when a copy last got there.

    Errors: DepalmaError if the directory or its disk is missing. Copies in a bare mount point would look safe, and be
    on the master's own disk.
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
    try:
        rows = [line.split() for line in os.fsdecode(table.read_bytes()).splitlines()]
    except (FileNotFoundError, PermissionError):
        return set()
    escaped = (row[1] for row in rows if len(row) > 1 and not row[0].startswith("#"))
    return {os.path.normpath(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), each)) for each in escaped}


def copy(manifest: Manifest, source: BackupDirectory, target: BackupDirectory) -> Manifest:
    """Copies what the target lacks of a backup, and returns that. Errors: DepalmaError, OSError."""
    if manifest.secrets and target.root.stat().st_mode & 0o077:
        raise DepalmaError(f"others may look into {target.root}; run chmod 700 on it, or set backup_secrets: false")
    for digest, size_bytes in manifest.sizes.items():
        if target.size(digest) != size_bytes:
            try:
                with source.path(digest).open("rb") as file:
                    target.add(file, digest)
            except Damaged:
                source.path(digest).unlink()  # the next backup saves it anew
                raise
    target.commit(manifest)
    return manifest
