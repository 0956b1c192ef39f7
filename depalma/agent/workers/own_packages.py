"""Tells which of a task's imports are the user's, and so are never made before a fork (ADR 0069)."""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder

from depalma.agent.workers.library_globals import is_user_module


def own_packages(modules: list[tuple[str, str]], search_path: list[str]) -> set[str]:
    """Returns the top-level names of those modules, each given with its file, that are not the installed ones.

    `search_path` is `sys.path` before any task has changed it.
    """
    return {
        name.partition(".")[0]
        for name, file in modules
        if file.endswith((".py", ".pyc", ".so"))
        and (is_user_module({"__name__": name, "__file__": file}) or _hides_namesake(name, file, search_path))
    }


def _hides_namesake(name: str, file: str, search_path: list[str]) -> bool:
    """Returns whether an import before a fork would find another version, as after `sys.path.insert(0, ...)`."""
    if "." in name or name in sys.stdlib_module_names:  # Setuptools replaces distutils by itself.
        return False
    usual = PathFinder.find_spec(name, search_path)
    return usual is not None and usual.origin not in (None, file)
