"""Which modules this machine has installed, and so an entry of the code log with their name would hide."""

from __future__ import annotations

import contextlib
import os
import pkgutil
import sys
from collections.abc import Iterable
from pathlib import Path


def installed_among(names: Iterable[str], environments: Path | None = None) -> tuple[str, ...]:
    """Returns those of these lower-case module names that are installed for this Python, or in a virtual environment
    below `environments`.

    It blocks on the file system.
    """
    directories = sys.path[0 if sys.flags.safe_path else 1 :]  # the first is merely where the process was started
    if environments is not None:
        directories += map(str, environments.glob("*/lib/python*/site-packages"))
    found: set[str] = set()
    for directory in directories:
        with contextlib.suppress(OSError):
            if os.path.basename(directory) in ("site-packages", "dist-packages"):  # with packages that have no __init__
                found.update(name.partition(".")[0].lower() for name in os.listdir(directory))
            else:
                found.update(module.name.lower() for module in pkgutil.iter_modules([directory]))
    return tuple(name for name in names if name in found)
