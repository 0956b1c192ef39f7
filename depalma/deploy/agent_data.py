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

from depalma.common.files.durable import sync_to_disk

# The names below are a stored format, and repeat those in the agent's code, which `deploy/` may not import. The files
# may have been written by an agent of another release than this one.

#: An agent's part of `blobs/`.
_FOLDERS = ("cache", "commits")
#: The files of a blob, by its digest (blob_files/chunked_files.py).
_CONTENTS = ("cache/{}", "cache/{}.manifest")
#: The marker files which say that a blob is durable (agent/blobs/blob_cache.py), or is a checkpoint that a restore may
#: need. They are linked after the contents.
_CLAIMS = ("cache/{}.kept", "commits/{}")


def take_over(former_directories: Iterable[Path], directory: Path) -> str:
    """Moves the blobs of former directories into the directory of an agent that is not running.

    Returns a note for the user if durable blobs had to stay behind, and otherwise "". Blobs on another disk stay there,
    since copying them could take hours.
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
    """Moves the blobs that `target` needs from `source`, by hard links.

    All links are synced before any file is removed, so each blob is complete in one of the two places after a power
    cut. Contents are linked before their markers, so no marker names a missing blob.
    """
    for folder in _FOLDERS:
        (target / folder).mkdir(mode=0o700, parents=True, exist_ok=True)
    # A link or a mount may lead from both directories to one folder.
    folders = [one for one in _FOLDERS if (source / one).is_dir() and not (source / one).samefile(target / one)]

    def present(names: Iterable[str]) -> list[str]:
        """Returns those of the files that exist in `source`, in a folder that `target` does not share."""
        return [name for name in names if os.path.dirname(name) in folders and (source / name).exists()]

    # A blob with neither a manifest nor a commit note is small and only cached, so it is not moved.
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
    """Returns whether the blob in `source` should replace its copy in `target`.

    That is so if the copy is missing, lacks a marker file, or was truncated by a full disk, and never if the copy's
    contents are longer.
    """

    def gains(names: Iterable[str]) -> list[int]:
        """Returns by how many bytes each of these files of the blob is larger in `source` than in `target`."""
        return [_size(source / name.format(digest)) - _size(target / name.format(digest)) for name in names]

    is_there = (source / "cache" / digest).exists()
    return is_there and min(gains(_CONTENTS)) >= 0 and max(gains((*_CONTENTS, *_CLAIMS))) > 0


def _size(file: Path) -> int:
    """Returns the size of a file, or -1 if it does not exist."""
    return file.stat().st_size if file.exists() else -1


def _link_over(file: Path, name: Path) -> None:
    """Makes `name` a hard link to `file`. An existing file of that name is replaced atomically."""
    temporary = name.with_name("taken-over.part")
    temporary.unlink(missing_ok=True)
    os.link(file, temporary)
    temporary.replace(name)
    temporary.unlink(missing_ok=True)  # A rename does nothing if both names already link to one file.
