"""Knows whether the agent's disk is about to be full or cannot be used, and keeps a reserve on it."""

from __future__ import annotations

import contextlib
import errno
import os
from pathlib import Path

from depalma.agent.directory.agent_directory import remove_recursively
from depalma.common import preflight
from depalma.common.config import HostConfig
from depalma.errors import ConfigError
from depalma.model.text.amounts import size_text

#: What a full, read-only or failing disk answers.
DISK_ERRORS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO})
#: A disk with less than this counts as full; a small one with less than a fiftieth.
_LEAST_BYTES, _LEAST_INODES, _SMALL = 256 * 1024**2, 1000, 50
_BALLAST_FILES, _BALLAST_FILE_BYTES = 16, 64 * 1024
#: The files of tasks are renamed between these parts of the agent's directory.
_RENAMED_BETWEEN = ("scratch", "spool", "staged", "output", "trash")


def shortage(directory: Path | str, margin: float = 1.0) -> str:
    """Returns a message if a file system is short of bytes or inodes; else an empty string.

    `margin` multiplies the thresholds. Errors: OSError.
    """
    disk = os.statvfs(directory)
    free_bytes = disk.f_bavail * disk.f_frsize
    if free_bytes < margin * min(_LEAST_BYTES, disk.f_blocks * disk.f_frsize / _SMALL):
        return f"the disk of {directory} is full ({size_text(free_bytes)} free)"
    if disk.f_favail < margin * min(_LEAST_INODES, disk.f_files / _SMALL):  # both are 0 where inodes have no limit
        return f"the disk of {directory} is full ({disk.f_favail} inodes free)"
    return ""


def write_error(directory: Path) -> OSError | None:
    """Writes a test file, and returns why that failed; None if it worked. Only this reveals quotas and bad disks."""
    probe = directory / "probe"
    try:
        probe.write_bytes(bytes(4096))
        probe.unlink(missing_ok=True)
    except OSError as error:
        return error if error.errno != errno.EMFILE else None
    return None


def layout_problem(root: Path) -> str:
    """Returns a message if a link or a mount keeps tasks' files from moving within the agent's directory."""
    for part in (root / name for name in _RENAMED_BETWEEN):
        if part.is_dir() and not _can_rename(root, part):
            return (
                f"{part} is on another file system or mount than {root}, so tasks would lose their files; "
                "undo that, set the host's `dir` to the other disk instead, and restart the agent"
            )
    return ""


def _can_rename(source: Path, target: Path) -> bool:
    """Returns whether files can be renamed from one directory into another. Nothing is written."""
    try:
        os.rename(source / ".missing", target / ".missing")
    except OSError as error:
        if error.errno == errno.EXDEV:  # Linux compares the mounts before it looks for the file.
            return False
    return source.stat().st_dev == target.stat().st_dev  # Subvolumes of Btrfs share a mount.


class Ballast:
    """Space and inodes that are given up on a full disk: for reports, and for the start of an agent."""

    def __init__(self, root: Path) -> None:
        self._directory = root / "reserve"
        self._is_whole = False

    def fill(self) -> None:
        """Writes the reserve files, as far as the disk has room. Blocks."""
        if self._is_whole:
            return
        with contextlib.suppress(OSError):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            data = os.urandom(_BALLAST_FILE_BYTES)  # zeros take no space where files are compressed
            for number in range(_BALLAST_FILES):
                (self._directory / str(number)).write_bytes(data)
            self._is_whole = True

    def release(self) -> None:
        """Deletes the reserve files, to free their space on a full disk."""
        self._is_whole = False
        remove_recursively(self._directory)


def check_place(host: HostConfig) -> None:
    """Keeps the agent's directory off a file server, unless somebody has chosen that. Errors: ConfigError.

    That is the rule of `cluster up`, applied to an agent that is started in any way.
    """
    if not host.dir and (problem := preflight.default_directory_problem(host.name)):
        raise ConfigError(problem)
