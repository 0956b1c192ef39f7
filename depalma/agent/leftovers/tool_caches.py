"""Tells the caches of tools among the files that a task has left. They are kept, but nobody wants to hear of them."""

from __future__ import annotations

import os

from depalma.common.files.walker import Found

_CACHE_DIRECTORIES = frozenset(
    {"__pycache__", ".cache", ".hypothesis", ".ipynb_checkpoints", ".mypy_cache", ".pytest_cache", ".ruff_cache"}
)
#: Any other tool marks its cache with this file, by the Cache Directory Tagging Specification.
_TAG = "CACHEDIR.TAG"


class ToolCaches:
    """Follows one walk of a directory, in which the contents of each directory come right after it."""

    def __init__(self) -> None:
        self._current = ""  #: the last cache directory that the walk has entered, with a final slash

    def include(self, found: Found) -> bool:
        """Returns whether the walk's next entry is a tool's cache or inside one, and remembers a cache it enters."""
        if self._current and found.name.startswith(self._current):
            return True
        is_cache = found.is_directory and (
            os.path.basename(found.name) in _CACHE_DIRECTORIES or os.path.lexists(f"{found.path}/{_TAG}")
        )
        if is_cache:
            self._current = f"{found.name}/"
        return is_cache
