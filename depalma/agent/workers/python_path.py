"""Puts a job's PYTHONPATH into a worker's `sys.path`, behind the code tree and in the order that a command has.

A relative entry depends on the task's working directory, and an empty entry means that directory. In a project, it
means the worker's copy of it, since a worker keeps modules from call to call.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder

from depalma.shipping import loading


class PythonPath:
    """The entries of one value of PYTHONPATH."""

    def __init__(self, value: str, *, has_project: bool = False) -> None:
        self._entries = value.split(os.pathsep) if value else []
        relative = [entry for entry in self._entries if not os.path.isabs(entry)]
        self.has_relative_entries = any(relative) if has_project else bool(relative)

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

    def check_imported(self) -> None:
        """Raises RuntimeError if a call would get a module of an earlier job in place of its own."""
        if self.has_relative_entries and (names := self.imported_earlier()):
            raise RuntimeError(
                f"this worker has already imported {names[0]} from elsewhere than the job's PYTHONPATH; "
                "give that directory by its absolute path"
            )

    def imported_earlier(self) -> list[str]:
        """Returns the loaded modules that a new Python would take from a relative entry instead."""
        directories = [os.path.abspath(entry) for entry in self._entries if not os.path.isabs(entry)]
        found = []
        for name, module in sys.modules.copy().items():
            # Depalma has to be the agent's, wherever the job has another.
            if "." in name or name.startswith("_") or name == "depalma" or loading.is_shipped(name):
                continue
            own = PathFinder.find_spec(name, directories)
            file = own and own.origin and getattr(module, "__file__", None)
            if own and own.origin and file and os.path.realpath(own.origin) != os.path.realpath(file):
                first = PathFinder.find_spec(name)
                if first and first.origin == own.origin:
                    found.append(name)
        return found
