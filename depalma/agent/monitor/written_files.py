"""Finds the files that processes have open for writing. Standard library only.

The kernel's list for each process is read, since leases, which would tell for a file, do not work on NFS.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator

from depalma.agent.monitor import process_tree


def written_below(pids: Iterable[int], directory: str) -> list[str]:
    """Returns the names, relative to a directory, of the files in it that these processes have open for writing."""
    top = f"{os.path.realpath(directory)}/"
    return sorted({path.removeprefix(top) for path in written_by(pids) if path.startswith(top)})


def written_by(pids: Iterable[int]) -> Iterator[str]:
    """Yields the paths of the files that these processes have open for writing, and that still have a name."""
    return (path for pid in pids for path in _writable(pid) if not path.endswith(" (deleted)"))


def _writable(pid: int) -> Iterator[str]:
    """Yields the paths of the files that a process can write to by a descriptor or by a memory map."""
    with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                is_written = descriptor.stat(follow_symlinks=False).st_mode & stat.S_IWUSR
                if is_written and (path := os.readlink(descriptor.path)).startswith("/"):
                    yield path
    for line in os.fsdecode(process_tree.read(f"/proc/{pid}/maps")).splitlines():
        _, permissions, *_, path = line.split(maxsplit=5)
        if "w" in permissions and "s" in permissions:
            yield path


def open_for_writing(pids: Iterable[int], scratch: str, directory: str) -> str:
    """Returns the name of a file in a task's checkpoint `directory` that is open for writing, if any. Blocks."""
    # An image or a sandbox may have other links at the start of the path than the host.
    *_, above, name = os.path.realpath(scratch).split("/")
    mark = f"/{above}/{name}/{directory}/"
    return next((path.partition(mark)[2] for path in written_by(pids) if mark in path), "")
