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

#: An agent's part of `blobs/`.
_FOLDERS = ("cache", "commits")
#: The files of a blob, by its digest (blob_files/chunked_files.py).
_CONTENTS = ("cache/{}", "cache/{}.manifest")
#: These say that it is durable (agent/blobs/blob_cache.py), or a checkpoint that a restore may need. They come last.
_CLAIMS = ("cache/{}.kept", "commits/{}")


def take_over(former_directories: Iterable[Path], directory: Path) -> str:
    """Moves their blobs to the directory of an agent that does not run. Returns a note on those that stay, if any.

    Blobs on another disk stay there, since a copy could take hours.
    """
    left = []
    for former in former_directories:
        source, target = former / "blobs", directory / "blobs"
        if former.resolve() != directory.resolve() and source.is_dir():
            try:
                with open(former / "lock", "ab") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
                    _move_blobs(source, target)
            except BlockingIOError:
                pass  # Another agent has that directory by now.
            except OSError:
                if any(_is_needed(mark.stem, source, target) for mark in source.glob("cache/*.kept")):
                    left.append(former)
    if not left:
        return ""
    return (
        f"large values are left in {', '.join(map(str, left))}; "
        "if depalmactl doctor misses any, give a host that `dir` and drain it"
    )


def _move_blobs(source: Path, target: Path) -> None:
    """Links before it removes, so that each blob is whole in one of the two places after a power cut."""
    for folder in _FOLDERS:
        (target / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
    # A link or a mount may lead from both directories to one folder.
    folders = [one for one in _FOLDERS if (source / one).is_dir() and not (source / one).samefile(target / one)]

    def present(names: Iterable[str]) -> list[str]:
        return [name for name in names if os.path.dirname(name) in folders and (source / name).exists()]

    # A blob with neither a manifest nor a note is a small one that is only cached.
    digests = {file.stem for file in (*source.glob("cache/*.manifest"), *source.glob("commits/*"))}
    digests = {digest for digest in digests if _is_needed(digest, source, target)}
    contents = present(name.format(digest) for digest in digests for name in _CONTENTS)
    claims = present(name.format(digest) for digest in digests for name in _CLAIMS)
    evicted = present(f"commits/{note.name}" for note in source.glob("commits/*.evicted"))
    claims += [name for name in evicted if not (target / name).exists()]
    for names in (contents, claims):
        for name in names:
            _link_over(source / name, target / name)
        for directory in (*(target / folder for folder in _FOLDERS), target, target.parent):
            sync_to_disk(directory)
    for name in (*claims, *contents):
        (source / name).unlink()


def _is_needed(digest: str, source: Path, target: Path) -> bool:
    """Returns whether a blob is better than its copy, which may be missing, unclaimed, or cut short by a full disk."""

    def gains(names: Iterable[str]) -> list[int]:
        return [_size(source / name.format(digest)) - _size(target / name.format(digest)) for name in names]

    is_there = (source / "cache" / digest).exists()
    return is_there and min(gains(_CONTENTS)) >= 0 and max(gains((*_CONTENTS, *_CLAIMS))) > 0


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
