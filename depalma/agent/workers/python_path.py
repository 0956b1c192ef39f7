"""Puts a job's PYTHONPATH into a worker's `sys.path`, behind the code tree and in the order that a command has.

A relative entry depends on the task's working directory. An empty entry means that directory too. But many images have
one by accident, from `PYTHONPATH=$PYTHONPATH:/app`. So it counts only in a project, or beside a relative entry.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from importlib.machinery import PathFinder
from itertools import islice

from depalma.shipping import loading

EMPTY_ENTRY_WARNING = (
    "PYTHONPATH has an empty entry, but unlike a command, this function does not import from its working directory; "
    "if it should, give the job a PYTHONPATH with . in that place"
)
IMPORTED_EARLIER_WARNING = (
    "this worker has already imported {} from elsewhere, so it ignores the one on the job's PYTHONPATH; "
    "give that directory by its absolute path"
)
_MOST_LISTED = 1000


class PythonPath:
    """The entries of one value of PYTHONPATH."""

    def __init__(self, value: str) -> None:
        self._entries = value.split(os.pathsep) if value else []
        self.has_relative_entries = any(entry and not os.path.isabs(entry) for entry in self._entries)
        self.has_unfollowed_empty_entry = "" in self._entries and not self.has_relative_entries

    def add_absolute_entries(self, *, project: str = "", last: str = "") -> None:
        """Adds the entries that all tasks share, and then `last`. `project` is the caller's directory in a project."""
        for_empty = "" if self.has_relative_entries else project
        entries = filter(os.path.isabs, [*(entry or for_empty for entry in self._entries), last])
        directories = [os.path.abspath(entry) for entry in entries if entry != sys.path[0]]
        sys.path[1:] = [*directories, *(entry for entry in sys.path[1:] if entry not in directories)]
        for directory in directories:
            sys.path_importer_cache.pop(directory, None)

    def add_relative_entries(self) -> None:
        """Adds the other entries for the present working directory, each behind those that precede it."""
        position = 1
        for entry in self._entries:
            directory = os.path.abspath(entry)
            if not os.path.isabs(entry):
                sys.path_importer_cache.pop(directory, None)  # An earlier task may have had other files there.
                if directory not in sys.path[:position]:
                    sys.path[position:] = [directory, *(other for other in sys.path[position:] if other != directory)]
            if directory in sys.path:
                position = max(position, sys.path.index(directory) + 1)

    def imported_earlier(self) -> list[str]:
        """Returns the loaded modules that a new Python would take from a relative entry instead."""
        directories = [os.path.abspath(entry) for entry in self._entries if not os.path.isabs(entry)]
        found = []
        for name, module in sys.modules.copy().items():
            if "." in name or name.startswith("_") or loading.is_shipped(name):
                continue
            own = PathFinder.find_spec(name, directories)
            if own and own.origin and own.origin != getattr(module, "__file__", own.origin):
                first = PathFinder.find_spec(name)
                if first and first.origin == own.origin:
                    found.append(name)
        return found


def may_hold_unseen_modules(directory: str) -> bool:
    """Returns whether a directory is not in `sys.path`, and has a Python file or what could be a package."""
    if directory in sys.path:
        return False
    with suppress(OSError), os.scandir(directory) as listing:
        entries = list(islice(listing, _MOST_LISTED))
        return len(entries) == _MOST_LISTED or any(
            entry.name.endswith((".py", ".so")) or (entry.name.isidentifier() and entry.is_dir()) for entry in entries
        )
    return False
