"""Moves the files of one directory into another, without following any link."""

from __future__ import annotations

import filecmp
import os
import shutil
from collections.abc import Iterator
from pathlib import Path


def hidden_place_for(target: Path, purpose: str) -> Path:
    """Returns a hidden path for temporary files on the same file system as the directory `target`.

    From there they can be renamed into the directory, or become the directory if it does not exist.
    """
    if target.is_dir():  # it may be a mount point, or the only place where its user may write
        return target / f".depalma-{purpose}"
    return target.with_name(f".depalma-{purpose}-{target.name[:40]}")


def conflicts(source: Path, target: Path) -> Iterator[Path]:
    """Yields the paths that `merge` would replace with something different. Errors: OSError."""
    return (path for path in overlaps(source, target) if not _are_equal(source / path.relative_to(target), path))


def overlaps(source: Path, target: Path) -> Iterator[Path]:
    """Yields the paths of `target` that `source` has too, unless both are directories. Errors: OSError."""
    if _is_directory(source) and _is_directory(target):
        for name in sorted(os.listdir(source)):
            yield from overlaps(source / name, target / name)
    elif os.path.lexists(target):
        yield target


def merge(source: Path, target: Path, *, replaces_equal: bool = False) -> None:
    """Moves `source` to `target`. Directories are joined, and all else is replaced. Errors: OSError.

    A file with equal contents stays, with its mode and time, unless `replaces_equal` is set.
    """
    if _is_directory(source) and _is_directory(target):
        for name in os.listdir(source):
            merge(source / name, target / name, replaces_equal=replaces_equal)
        source.rmdir()
    elif not replaces_equal and _are_equal(source, target):
        source.unlink()
    else:
        if _is_directory(target):
            shutil.rmtree(target)
        target.unlink(missing_ok=True)
        source.rename(target)


def add_newer(source: Path, target: Path) -> None:
    """Merges the directory `source`, with newer files of a task, into `target`, which has its older ones.

    The newer file wins even if the contents are equal, so that its mode and time count. model/data/task_parts.py says
    which files are newer. Errors: OSError.
    """
    merge(source, target, replaces_equal=True)


def replace_files(source: Path, target: Path) -> None:
    """Merges like `merge`, but refuses beforehand to replace a directory. Errors: FileExistsError, OSError."""
    for path in conflicts(source, target):
        if path.is_dir() and not (path.is_symlink() and (source / path.relative_to(target)).is_symlink()):
            kind = "a link to a directory" if path.is_symlink() else "a directory"
            raise FileExistsError(f"{path} is {kind}, and only files are replaced; remove it, or name a new directory")
    merge(source, target)


def _is_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _are_equal(one: Path, other: Path) -> bool:
    """Returns whether two paths are links with the same text, or files with the same contents."""
    if one.is_symlink() or other.is_symlink():
        return one.is_symlink() and other.is_symlink() and one.readlink() == other.readlink()
    filecmp.clear_cache()  # The cache goes by size and time, which different files may have in common.
    return other.exists() and filecmp.cmp(one, other, shallow=False)
