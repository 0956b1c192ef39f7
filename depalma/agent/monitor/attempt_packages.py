"""Gives each attempt a place for what it installs with pip (projects/task_pip.py). Standard library only.

```
scratch/SLOT/task.packages/          becomes a virtual environment when a task first runs pip
scratch/SLOT/task.packages/site/     empty until then, and afterwards a link to the packages of that environment
```

`site` has to exist from the start, because a running Python never looks again at a directory of its path that was
missing once. Task after task uses the same empty one, so a task that installs nothing costs one system call.
"""

from __future__ import annotations

import contextlib
import os
from functools import lru_cache

SUFFIX = ".packages"
#: This variable names the directory with Depalma's `pip`. Jobs without it are left alone.
PIP_DIRECTORY = "DEPALMA_PIP"
PIP_DIRECTORY_NAME = "task-pip"
#: The program `pip` installs for this Python, if the variable is not empty, and otherwise for `python3`.
PIP_PYTHON = "DEPALMA_PIP_PYTHON"
_OUR_ENTRIES = (f"{SUFFIX}/bin", f"{SUFFIX}/site", f"/{PIP_DIRECTORY_NAME}/bin", f"/{PIP_DIRECTORY_NAME}/module")


def site_of(scratch: str) -> str:
    """Returns the directory from which a task imports the packages that it has installed itself."""
    return f"{scratch}{SUFFIX}/site"


def is_used(scratch: str) -> bool:
    """Returns whether a task has run pip."""
    return os.access(f"{scratch}{SUFFIX}/pyvenv.cfg", os.F_OK)


def renew(scratch: str, trash: str) -> None:
    """Makes an empty package directory beside a scratch directory. A used one is first moved into `trash`."""
    with contextlib.suppress(OSError):  # On a full or failed disk, tasks that install nothing can still run.
        if is_used(scratch):
            os.rename(scratch + SUFFIX, f"{trash}/{os.urandom(8).hex()}{SUFFIX}")
        os.makedirs(site_of(scratch), exist_ok=True)


def variables(environment: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Returns the variables that make a task use Depalma's `pip` and find what that installs; none if it is off."""
    pip, scratch = environment.get(PIP_DIRECTORY.encode()), environment.get(b"DEPALMA_SCRATCH")
    if not (pip and scratch):
        return {}
    return _variables(pip, scratch, environment.get(b"PATH", os.defpath.encode()), environment.get(b"PYTHONPATH", b""))


@lru_cache(maxsize=1024)
def _variables(pip: bytes, scratch: bytes, path: bytes, python_path: bytes) -> dict[bytes, bytes]:
    own, programs = scratch + SUFFIX.encode(), _entries(path)
    return {
        b"PATH": b":".join([pip + b"/bin", own + b"/bin", *programs]),
        b"PYTHONPATH": b":".join([*_entries(python_path), own + b"/site", pip + b"/module"]),
        b"DEPALMA_PIP_TARGET": own,
        b"DEPALMA_PIP_SHARED": b":".join(programs),
    }


def _entries(path: bytes) -> list[bytes]:
    """Splits a search path, without the entries that this module adds.

    A job that a task has submitted with its own variables must not see that task's packages.
    """
    return [entry for entry in path.split(b":") if not os.fsdecode(entry).endswith(_OUR_ENTRIES)] if path else []
