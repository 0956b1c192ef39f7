"""Moves an agent's blobs when the cluster file gives it another directory, by a new `dir` or a new name.

The masters do not have every large value, so the former directory may hold the last copy of some.
"""

from __future__ import annotations

import contextlib
import fcntl
from collections.abc import Iterable
from pathlib import Path

from depalma.files.durable import sync_to_disk


def take_over(former_directories: Iterable[Path], directory: Path) -> None:
    """Moves the blobs of the first of these directories that can give them, unless `directory` has its own.

    Blobs on another disk stay there, since a copy could take hours.
    """
    for former in former_directories:
        with contextlib.suppress(OSError):  # `left_behind` tells of it.
            if (former / "blobs").is_dir() and not (directory / "blobs").exists():
                _move_blobs(former, directory)


def left_behind(former_directories: Iterable[Path], directory: Path) -> str:
    """Returns a note on the other directories that still have durable blobs; empty if there are none."""
    others = [former for former in former_directories if former.resolve() != directory.resolve()]
    left = [former for former in others if any(former.glob("blobs/cache/*.kept"))]
    if not left:
        return ""
    return (
        f"large values are left in {', '.join(map(str, left))}; "
        "if depalmactl doctor misses any, give a host that `dir` and drain it"
    )


def _move_blobs(former: Path, directory: Path) -> None:
    with open(former / "lock", "ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # Another agent may have that directory by now.
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (former / "blobs").rename(directory / "blobs")
    sync_to_disk(directory)
