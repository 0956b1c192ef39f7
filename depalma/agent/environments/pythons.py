"""Says where this host's Python interpreters are."""

from __future__ import annotations

import glob
import os
import re
import sys


def uv_pythons() -> str:
    """Returns the directory in which uv keeps the Pythons of the agent's account."""
    data = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
    return os.environ.get("UV_PYTHON_INSTALL_DIR") or f"{data}/uv/python"


def search_path() -> str:
    """Returns a PATH on which uv finds all Pythons of this host: on the agent's PATH, pyenv's, uv's and its own."""
    directories = []
    for directory in os.get_exec_path():
        if os.path.basename(directory) == "shims":  # pyenv's shims run only the version that is selected.
            directories += sorted(glob.glob(f"{os.path.dirname(directory)}/versions/3*/bin"), reverse=True)
        else:
            directories.append(directory)
    directories += [f"{sys.base_prefix}/bin", *sorted(glob.glob(f"{uv_pythons()}/cpython-*/bin"), reverse=True)]
    return os.pathsep.join(directories)


def directories_with(version: str, path: str) -> list[str]:
    """Returns the directories of a PATH that have a program for this minor version, such as `python3.12`."""
    name = "python" + re.sub(r"^(\d+\.\d+)(\.\d+)?([abrc]+\d+)?", r"\1", version)
    return [each for each in path.split(os.pathsep) if "/" not in name and os.access(f"{each}/{name}", os.X_OK)]


def has_python(version: str) -> bool:
    """Returns whether this host has that minor version."""
    return bool(directories_with(version, search_path()))
