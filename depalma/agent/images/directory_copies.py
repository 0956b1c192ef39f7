"""Gives a task a small directory of its image as a real one. It runs in the launcher, and imports as little.

A link would not do for a directory of results: `tar`, `find` and `cp -r` do not follow it, and `mv` takes only the
link. The copy is mounted over the original, since applications reach the same files by absolute paths too.
"""

from __future__ import annotations

import os
import stat

from depalma.agent.monitor import namespaces

_MOST_ENTRIES, _MOST_BYTES = 200, 4 * 1024**2


def copy_here(source: str) -> bool:
    """Copies a directory into the working directory, if it is small. Returns whether it has. Errors: OSError."""
    entries = _small_tree(source)
    if not entries:
        return False
    parent, name = os.path.split(source)
    for path, status in entries:
        target = os.path.relpath(path, parent)
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(target)
            continue
        with open(path, "rb") as original, open(target, "xb") as copy:
            copy.write(original.read())
        os.chmod(target, status.st_mode & 0o777)
        # By this time, the monitor later knows the files that the task has not written.
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))
    namespaces.show(os.open(name, os.O_PATH), source, namespaces.SHARED)
    return True


def _small_tree(top: str) -> list[tuple[str, os.stat_result]]:
    """Returns a directory and all below it, parents first; nothing if it is large, or has a link or a mount."""
    entries, size_bytes = [(top, os.lstat(top))], 0
    for path, status in entries:
        if stat.S_ISDIR(status.st_mode) and status.st_dev == os.stat("/").st_dev:
            entries += [(f"{path}/{name}", os.lstat(f"{path}/{name}")) for name in os.listdir(path)[:_MOST_ENTRIES]]
        elif stat.S_ISREG(status.st_mode) and path != top:
            size_bytes += status.st_size
        else:
            return []
        if len(entries) > _MOST_ENTRIES or size_bytes > _MOST_BYTES:
            return []
    return entries
