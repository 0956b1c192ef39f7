"""Hashes the files of a task, where their sizes and times cannot prove that they are unchanged.

A write through a memory map leaves the time of a file alone if the page is dirty already, and on tmpfs even if the page
has only been read. Programs also set times back. All of this blocks, and is to be called in a thread.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from depalma.common.files import walker
from depalma.common.files.sparse import FileData
from depalma.common.files.task_files import Hashes, hash_of
from depalma.common.files.walker import Found


def of_files(entries: Iterable[Found]) -> Hashes:
    """Returns the hashes of the regular files. A file that cannot be read, or keeps changing, is left out."""
    hashes: Hashes = {}
    by_inode: dict[tuple[int, ...] | None, bytes] = {}
    for found in entries:
        if found.problem or not stat.S_ISREG(found.status.st_mode):
            continue
        inode = walker.shared_inode(found.status)
        try:
            hashes[found.name] = by_inode.get(inode) or walker.read_file(found.path, _hash, compact=True)
        except (OSError, walker.Unreadable):
            continue
        if inode:
            by_inode[inode] = hashes[found.name]
    return hashes


def changed(before: Hashes, entries: Iterable[Found]) -> set[str]:
    """Returns the names in `before` for which `entries` has no file with the same contents."""
    now = of_files(found for found in entries if found.name in before) if before else {}
    return {name for name, digest in before.items() if now.get(name) != digest}


def _hash(_: os.stat_result, data: FileData) -> bytes:
    return hash_of(data.extents, data.pieces())
