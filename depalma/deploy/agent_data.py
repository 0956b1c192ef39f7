"""Moves blobs out of the directories that no agent of this machine uses any more, after a new `dir` or a new name.

The masters do not have every large value, so such a directory may hold the last copy of some. A file is removed only
when the new directory has a hard link to that very file. Directories are never moved: a master may keep its own blobs
beside the agent's, and an administrator may have replaced a directory by a link.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable
from pathlib import Path

from depalma.files.durable import sync_to_disk

_CACHE = "blobs/cache"
_MARK = ".kept"


def take_over(former_directories: Iterable[Path], directory: Path) -> str:
    """Moves their blobs to the directory of an agent that does not run. Returns a note on those that stay, if any.

    Blobs on another disk stay there, since a copy could take hours.
    """
    left = []
    for former in former_directories:
        if former.resolve() != directory.resolve() and (former / _CACHE).is_dir():
            try:
                with open(former / "lock", "ab") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                    _move_blobs(former / _CACHE, directory / _CACHE)
            except BlockingIOError:
                pass  # Another agent has that directory by now.
            except OSError:
                marked = (mark.with_suffix("") for mark in (former / _CACHE).glob(f"*{_MARK}"))
                if any(_is_needed(blob, directory / _CACHE / blob.name) for blob in marked):
                    left.append(former)
    if not left:
        return ""
    return (
        f"large values are left in {', '.join(map(str, left))}; "
        "if depalmactl doctor misses any, give a host that `dir` and drain it"
    )


def _move_blobs(source: Path, target: Path) -> None:
    """Links before it removes, so that each blob is whole in one of the two places after a power cut."""
    target.mkdir(parents=True, exist_ok=True)
    if target.samefile(source):  # A link or a mount leads there too.
        return
    # A manifest, a mark or a note has the name of its blob and a suffix. A blob without any is a small one, which the
    # masters have too.
    companions = [file for file in source.iterdir() if file.suffix not in ("", ".part")]
    blobs = {file.with_suffix("") for file in companions}
    blobs = {blob for blob in blobs if _is_needed(blob, target / blob.name)}
    companions = [file for file in companions if file.with_suffix("") in blobs]
    marks = [file for file in companions if file.suffix == _MARK]
    contents = [*(file for file in companions if file.suffix != _MARK), *blobs]
    for files in (contents, marks):
        for file in files:
            _link_over(file, target / file.name)
        sync_to_disk(target)
    for above in (target.parent, target.parent.parent):
        sync_to_disk(above)
    for file in (*marks, *contents):
        file.unlink()


def _is_needed(blob: Path, copy: Path) -> bool:
    """Returns whether a blob is better than its copy, which may be missing, unmarked, or cut short by a full disk."""
    if not blob.exists():
        return False
    gains = [_size(blob.with_suffix(suffix)) - _size(copy.with_suffix(suffix)) for suffix in ("", ".manifest", _MARK)]
    of_blob, of_manifest, _of_mark = gains
    return max(gains) > 0 and min(of_blob, of_manifest) >= 0


def _size(file: Path) -> int:
    """Returns -1 if there is no such file."""
    return file.stat().st_size if file.exists() else -1


def _link_over(file: Path, name: Path) -> None:
    """Replaces what has that name only when the link has been made."""
    temporary = name.with_name("taken-over.part")
    temporary.unlink(missing_ok=True)
    os.link(file, temporary)
    temporary.replace(name)
    temporary.unlink(missing_ok=True)  # It stays if both names were links to one file already.
