"""Gives each scratch directory a parent of its own, and finds what a task has left there. Standard library only.

```
scratch/SLOT/                 the parent; only the tasks of this slot reach it as `..`, one after the other
scratch/SLOT/task/            the scratch directory
scratch/SLOT/task.packages/   likewise `task.project`, `task.root`, `task.home` and `task.tmp`
```

The parent is looked at after each task, and not made read-only: modes do not stop root.
"""

from __future__ import annotations

import os
import re
import stat

SCRATCH_NAME = "task"
#: Stray files are moved to this directory of the scratch directory, so that the failed task's user can fetch them.
KEPT_IN = "above-scratch"
_OURS = re.compile(rf"{SCRATCH_NAME}(\.packages|\.project|\.home|\.tmp|\.root(\.[0-9a-f]{{16}})?)?")
#: A parent without strays gets this time of change. While it has it, one system call tells that nothing is new.
_CLEAN_AT_NS = 10**18
_MOST_NAMED = 5


def scratch_in(parent: str) -> str:
    """Returns the scratch directory of the slot that has this directory."""
    return f"{parent}/{SCRATCH_NAME}"


def strays(parent: str) -> list[str]:
    """Returns the names in a parent that are not ours. One that is missing or locked is mended. Errors: OSError."""
    try:
        status = os.lstat(parent)
        if not stat.S_ISDIR(status.st_mode):
            os.unlink(parent)
            raise FileNotFoundError(parent)
    except FileNotFoundError:
        os.makedirs(parent, 0o700, exist_ok=True)
        return []
    if status.st_mode & 0o700 != 0o700:
        os.chmod(parent, 0o700)
    if status.st_mtime_ns == _CLEAN_AT_NS:
        return []
    os.utime(parent, ns=(_CLEAN_AT_NS, _CLEAN_AT_NS))  # This comes first, so that no entry slips in unseen.
    names = sorted(name for name in os.listdir(parent) if not _OURS.fullmatch(name))
    if names:
        os.utime(parent)
    return names


def clear(parent: str, trash: str, *, keeps: bool = False) -> str:
    """Moves the strays of a parent to the trash, or with `keeps` into the scratch directory, if that is possible.

    Returns the error of the task that has left them; empty if there are none. Errors: OSError, but not with `keeps`:
    the task has to fail in any case, and the call before the next task tries again.
    """
    names = []
    try:
        if names := strays(parent):
            place = _move(parent, names, trash)
            if keeps and not os.path.islink(scratch_in(parent)):
                os.rename(place, f"{scratch_in(parent)}/{KEPT_IN}")
    except OSError:
        if not keeps:
            raise
    return error_for(names) if names else ""


def _move(parent: str, names: list[str], trash: str) -> str:
    """Moves entries of a parent into a new directory of the trash, and returns that."""
    place = f"{trash}/{os.urandom(8).hex()}.strays"
    os.mkdir(place, 0o700)
    for name in names:
        try:
            os.rename(f"{parent}/{name}", f"{place}/{name}")
        except FileNotFoundError:  # A thread of the task has removed it meanwhile.
            continue
        except PermissionError:  # A directory that must not be written cannot be moved either.
            os.chmod(f"{parent}/{name}", 0o700)
            os.rename(f"{parent}/{name}", f"{place}/{name}")
    return place


def error_for(names: list[str]) -> str:
    """Returns the error of a task that has left these strays."""
    listed = ", ".join(f"../{name}" for name in names[:_MOST_NAMED]) + (" and more" if names[_MOST_NAMED:] else "")
    return (
        f"it has written above its scratch directory: {listed}; write below $DEPALMA_SCRATCH, "
        "or send the directory above as a project with --project .."
    )
