"""Lists what the directories of a job offer to `import`, since a module that was imported earlier has not seen it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress

_GROUP_OF_PLUGINS = re.compile(rb"(?m)^\[(?!console_scripts\]|gui_scripts\])")
_MOST_BYTES = 1_000_000


def top_level_names(directories: Iterable[str]) -> set[str]:
    """Returns the names of the modules and regular packages that lie directly in these directories."""
    return {
        entry.name.partition(".")[0]
        for entry in _entries(directories)
        if entry.name.endswith((".py", ".so"))
        or (entry.name.isidentifier() and os.path.exists(f"{entry.path}/__init__.py"))
    }


def has_plugins(directories: Iterable[str]) -> bool:
    """Returns whether a distribution there has entry points, which a library may list when it is imported."""
    for entry in _entries(directories):
        path = f"{entry.path}/entry_points.txt"
        if entry.name.endswith((".dist-info", ".egg-info")) and not entry.is_symlink() and not os.path.islink(path):
            with suppress(OSError), open(path, "rb") as file:
                if _GROUP_OF_PLUGINS.search(file.read(_MOST_BYTES)):
                    return True
    return False


def _entries(directories: Iterable[str]) -> list[os.DirEntry[str]]:
    found: list[os.DirEntry[str]] = []
    for directory in directories:
        with suppress(OSError), os.scandir(directory) as listing:
            found += listing
    return found
