"""The few packages of the agent that it lends to the Pythons of projects and images, by links."""

from __future__ import annotations

import importlib.util
import os
import sys
from pathlib import Path

#: The packages that a worker imports. They run on every version of Python.
_FOR_ANY_PYTHON = ("depalma", "cloudpickle")
#: What a task needs besides, to submit jobs. They serve only projects with the agent's version of Python.
_FOR_THIS_PYTHON = ("msgspec", "blake3", "pyfastcdc", "pathspec", "typing_extensions", "urllib3")


def lent_packages() -> dict[str, str]:
    """Returns where the agent has the packages that it lends, by the relative paths of their links."""
    version = f"{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
    found = {}
    for site, names in (("site-packages", _FOR_ANY_PYTHON), (f"python{version}/site-packages", _FOR_THIS_PYTHON)):
        for spec in map(importlib.util.find_spec, names):
            if spec is not None and spec.origin is not None:
                package = os.path.dirname(spec.origin) if spec.submodule_search_locations else spec.origin
                found[f"{site}/{os.path.basename(package)}"] = package
    return found


def replace_link(path: Path, target: str) -> None:
    """Creates or replaces a symbolic link atomically, as commands of an earlier agent may use it. Errors: OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(".new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.rename(path)
