"""Moves an agent's blobs when the cluster file gives it another directory, by a new `dir` or a new name.

The masters do not have every large value, so the former directory may hold the last copy of some.
"""

from __future__ import annotations

import fcntl
from collections.abc import Iterable
from pathlib import Path

from depalma.files.durable import sync_to_disk


def take_over(former_directories: Iterable[Path], directory: Path) -> str:
    """Moves the blobs of the first of these directories that can give them. Returns a note on those left behind."""
    others = [former for former in former_directories if former.resolve() != directory.resolve()]
    left = [former for former in others if not _move_blobs(former, directory) and _has_durable_blobs(former)]
    if not left:
        return ""
    return (
        f"large values are left in {', '.join(map(str, left))}; "
        "if depalmactl doctor misses any, give a host that `dir` and drain it"
    )


def _move_blobs(former: Path, directory: Path) -> bool:
    """Returns False if they stay. A copy to another disk could take hours, so none is made."""
    if not (former / "blobs").is_dir() or (directory / "blobs").exists():
        return False
    try:
        with open(former / "lock", "ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # Another agent may have that directory by now.
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            (former / "blobs").rename(directory / "blobs")
        sync_to_disk(directory)
    except OSError:
        return False
    return True


def _has_durable_blobs(directory: Path) -> bool:
    return any(directory.glob("blobs/cache/*.kept"))
