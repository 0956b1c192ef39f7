"""Finds the files of a checkpoint directory that a task has open for writing.

The kernel's list for each process is read, since leases, which would tell for a file, do not work on NFS.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator

from depalma.agent.monitor import process_tree


def open_for_writing(pids: Iterable[int], scratch: str, directory: str) -> str:
    """Returns the name of one such file within `directory`; empty if there is none. Blocks."""
    # An image or a sandbox may have other links at the start of the path than the host.
    *_, above, slot = os.path.realpath(scratch).split("/")
    mark = f"/{above}/{slot}/{directory}/"
    paths = (path for pid in pids for path in _written_by(pid))
    return next((path.partition(mark)[2] for path in paths if mark in path and not path.endswith(" (deleted)")), "")


def _written_by(pid: int) -> Iterator[str]:
    """Yields the paths that a process can write to by a descriptor or by a memory map."""
    with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                if descriptor.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    yield os.readlink(descriptor.path)
    for line in os.fsdecode(process_tree.read(f"/proc/{pid}/maps")).splitlines():
        _, permissions, *_, path = line.split(maxsplit=5)
        if "w" in permissions and "s" in permissions:
            yield path
