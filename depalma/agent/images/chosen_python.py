"""Tells whether a command in an image will find the Python that its job has chosen. Standard library only.

`--python` leaves the image's PATH as it is, since a directory put in front would also hide other programs.
"""

from __future__ import annotations

import os
from collections.abc import Sequence


def chosen_python_warning(chosen: str, image_path: Sequence[str], search_path: Sequence[str]) -> str:
    """Returns a warning if `python` leads to another Python than `chosen`; else empty.

    The words of the command do not matter, since any program may start `python` itself. Packages go to the Python
    that `chosen` means on the image's own PATH, while the task looks programs up on `search_path`.
    """
    wanted = _find(chosen, image_path) or _find(chosen, search_path)
    if not wanted:
        return f"the task does not find the {chosen} of --python in its image"
    for name in ("python", "python3", chosen):
        found = _find(name, search_path)
        if found and _identity(found) != _identity(wanted):
            return (
                f"`{name}` on the task's PATH is {found}, not the {wanted} of --python; unless its environment is "
                f"activated, whatever the job or `exec` starts as `{name}` gets other packages"
            )
    return ""


def _find(program: str, search_path: Sequence[str]) -> str:
    """Returns the path of a program; empty if there is none. Importing `shutil` would delay every start."""
    paths = [program] if "/" in program else [os.path.join(directory, program) for directory in search_path]
    return next((path for path in paths if os.access(path, os.X_OK)), "")


def _identity(python: str) -> str:
    """Returns the directory of an interpreter's virtual environment if it has one; otherwise its real file."""
    prefix = os.path.dirname(os.path.realpath(os.path.dirname(python)))
    return prefix if os.path.exists(f"{prefix}/pyvenv.cfg") else os.path.realpath(python)
