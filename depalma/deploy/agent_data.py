"""Moves blobs out of the directories that no agent of this machine uses any more, after a new `dir` or a new name.

The masters do not have every large value, so such a directory may hold the last copy of some.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterable
from pathlib import Path

from depalma.files.durable import sync_to_disk


def take_over(former_directories: Iterable[Path], directory: Path) -> str:
    """Moves their blobs to the directory of an agent that does not run. Returns a note on those that stay, if any.

    Blobs on another disk stay there, since a copy could take hours.
    """
    left = []
    for former in former_directories:
        if former.resolve() != directory.resolve() and (former / "blobs").is_dir():
            try:
                _move_blobs(former, directory)
            except BlockingIOError:
                pass  # Another agent has that directory by now.
            except OSError:
                if _durable_digests(former):
                    left.append(former)
    if not left:
        return ""
    return (
        f"large values are left in {', '.join(map(str, left))}; "
        "if depalmactl doctor misses any, give a host that `dir` and drain it"
    )


def _durable_digests(directory: Path) -> set[str]:
    return {path.stem for path in directory.glob("blobs/cache/*.kept")}


def _move_blobs(former: Path, directory: Path) -> None:
    with open(former / "lock", "ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if (directory / "blobs").exists():
            _merge_durable_blobs(former, directory)
        else:
            (former / "blobs").rename(directory / "blobs")
    sync_to_disk(directory)


def _merge_durable_blobs(former: Path, directory: Path) -> None:
    """Links before it removes, so that each blob is whole in one of the two places after a power cut."""
    source, target = former / "blobs/cache", directory / "blobs/cache"
    digests = _durable_digests(former)
    if not digests:
        return
    target.mkdir(exist_ok=True)
    if target.samefile(source):  # A link or a mount leads there too.
        return
    missing = digests - _durable_digests(directory)
    for suffixes in ((".manifest", ""), (".kept",)):
        for name in (digest + suffix for digest in missing for suffix in suffixes):
            with contextlib.suppress(FileNotFoundError):  # An agent that was killed has left only the mark.
                (source / name).stat()
                (target / name).unlink(missing_ok=True)  # It may be incomplete.
                os.link(source / name, target / name)
        sync_to_disk(target)
    for name in (digest + suffix for digest in digests for suffix in (".kept", "", ".manifest")):
        (source / name).unlink(missing_ok=True)
