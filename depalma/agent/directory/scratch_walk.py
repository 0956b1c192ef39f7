"""Walks a directory that a task controls. The task may swap a directory for a link at any time, or lock it."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator

from depalma.agent.directory.agent_directory import opened_directory
from depalma.agent.monitor import mounts
from depalma.common.files import walker
from depalma.common.files.walker import Found


def walk(path: str, real_path: str, unlock: int = 0) -> Iterator[Found]:
    """Yields what is below a directory, but nothing on mounts that may hang. Blocks. Errors: OSError.

    The path of an entry leads to it without any link, until the next entry is asked for. Each directory is given the
    permission bits `unlock` before it is read.
    """
    if mounts.begins_at(real_path):
        raise OSError("it is on a mount that may hang")

    @contextlib.contextmanager
    def enter(directory: str) -> Iterator[str]:
        with opened_directory(directory) as opened:
            _add_permissions(opened, unlock)
            yield opened

    yield from walker.walk(path, lambda name, _: mounts.begins_at(f"{real_path}/{name}"), enter)


def files(path: str, real_path: str, unlock: int = 0) -> Iterator[Found]:
    """Walks like `walk`, but yields a directory only if its contents cannot be reached."""
    return (found for found in walk(path, real_path, unlock) if found.problem or not found.is_directory)


def is_leaf(found: Found) -> bool:
    """Returns whether a walk finds nothing below the entry that it has just yielded, as for an empty directory."""
    if found.problem or not found.is_directory:
        return True
    try:
        with opened_directory(found.path) as opened, os.scandir(opened) as children:
            return next(children, None) is None
    except OSError:  # The task has just removed or replaced it.
        return False


def readable(path: str) -> Iterator[Found]:
    """Walks a directory that is to be packed, and lets the owner read whatever the task has made unreadable."""
    user = os.getuid()
    for found in walk(path, os.path.realpath(path), stat.S_IRUSR | stat.S_IXUSR):
        mode = found.status.st_mode
        may_be_locked = stat.S_ISREG(mode) and not (mode & stat.S_IRUSR and found.status.st_uid == user)
        if may_be_locked and not os.access(found.path, os.R_OK) and _stays_locked(found.path):
            yield found._replace(problem="a file that the agent may not read")
        else:
            yield found


def _stays_locked(path: str) -> bool:
    """Tries to give the owner read permission on a file, and returns whether it is still unreadable."""
    try:
        fd = os.open(path, os.O_PATH | os.O_NOFOLLOW)
    except FileNotFoundError:
        return False
    try:
        _add_permissions(f"/proc/self/fd/{fd}", stat.S_IRUSR)
        return not os.access(f"/proc/self/fd/{fd}", os.R_OK)
    finally:
        os.close(fd)


def _add_permissions(path: str, bits: int) -> None:
    if bits and (mode := os.stat(path).st_mode) & bits != bits:
        with contextlib.suppress(PermissionError):  # It belongs to another account, such as that of a container.
            os.chmod(path, stat.S_IMODE(mode) | bits)
