"""Tells whether the modules of a call may read the annotations of what they are given, as pydantic does.

This is asked only if an annotation has been withheld. Like the scan for imports, it goes by the words in their files.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from importlib.util import find_spec
from typing import Any

from depalma.shipping import code_scan, installed

#: A pickle names these whenever it has one of their classes. They count as the standard library does: by the functions
#: that the user's code calls.
_LIKE_STANDARD = frozenset({"__main__", "attr", "attrs", "cloudpickle", "depalma", "typing_extensions"})


def are_among(modules: Iterable[str]) -> bool:
    """Returns whether one of these modules may read annotations, or one that the user's modules among them import."""
    named = [name for name in modules if _counts(name)]
    if own := frozenset(filter(installed.may_be_own, named)):
        from depalma.shipping.user_code import user_code  # Many programs do without it.

        files = user_code(own).files()
        if files.reads_annotations:
            return True
        named += files.imported
    return are_installed_among(named)


def are_installed_among(modules: Iterable[str]) -> bool:
    """Returns whether an installed one of these modules may read annotations."""
    return any(_is_installed_reader(name.partition(".")[0]) for name in modules)


def _counts(module: str) -> bool:
    top = module.partition(".")[0]
    return top not in sys.stdlib_module_names and top not in _LIKE_STANDARD


@lru_cache(maxsize=4096)
def _is_installed_reader(package: str) -> bool:
    """Returns whether a top package is installed, and has code that evaluates annotations. Imports nothing."""
    if not package or not _counts(package):
        return False
    spec: Any = installed.attributes_of(package).get("__spec__") if package in sys.modules else find_spec(package)
    if spec is None:
        return False
    if spec.submodule_search_locations is None:
        return bool(spec.origin) and installed.is_installed(spec.origin) and _mentions_reader(spec.origin)
    homes = (home for home in spec.submodule_search_locations if installed.is_installed(f"{home}/__init__.py"))
    return any(map(_has_reader, homes))


def _has_reader(home: str) -> bool:
    for directory, below, names in os.walk(home):
        below[:] = [name for name in below if name not in ("tests", "__pycache__")]
        if any(_mentions_reader(os.path.join(directory, name)) for name in names):
            return True
    return False


def _mentions_reader(path: str) -> bool:
    if path.endswith(".py"):
        with suppress(OSError), open(path, "rb") as file:
            source = file.read()
            return any(word.encode() in source for word in code_scan.EVALUATORS)
    return False
