"""Finds the modules that a Python script may import from its own directory, or from the one where it starts."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Iterator
from importlib.machinery import all_suffixes
from pathlib import Path

_IMPORT = re.compile(r"(?m)(?:^|[;:])[ \t]*(?:from[ \t]+(\w+)|import[ \t]+([\w., \t]+))")
_COMPUTES_IMPORTS = re.compile(r"import_module|__import__|resolve_name|\b(import|from) hydra\b")
#: A program for the job's Python, which alone knows what is installed. It gets names, and warns on descriptor 3.
_WARN_OF_HIDDEN = """\
import os, sys
sys.path = [entry for entry in sys.path if os.path.realpath(entry) != os.getcwd()]
from importlib.util import find_spec
for name in sys.argv[1:]:
    here = [path for path in (name + "/__init__.py", name + ".py") if os.path.isfile(path)]
    other = here and find_spec(name)
    if other and other.has_location and not os.path.samefile(here[0], other.origin):
        warning = "depalma: warning: the script imports %s of the working directory, not %s" % (here[0], other.origin)
        os.write(3, os.fsencode(warning + os.linesep))"""


def warning_of_hidden_packages(python: str, text: str, start: Path, own: Path | None) -> Iterator[str]:
    """Yields a shell line that warns if the working directory hides a package which the script would get at home.

    `own` is the script's directory, if its modules come first.
    """
    names = imported_from(start, text) - (imported_from(own, text) if own else set())
    if names:
        yield f"{shlex.join([python, '-c', _WARN_OF_HIDDEN, *sorted(names)])} 3>&2 </dev/null >/dev/null 2>&1"


def imported_from(directory: Path, text: str) -> set[str]:
    """Returns those modules of a directory whose names a script imports."""
    return {name for name in _imported_names(text) if _has_module(directory, name)}


def may_import_neighbours(text: str, path: Path, start: Path) -> bool:
    """Returns whether a script may import a module beside it."""
    if _COMPUTES_IMPORTS.search(text):
        return True
    for name in set(_imported_names(text)):
        # A directory without `__init__.py` is a package too, but one that loses against any other of its name.
        is_package = os.path.isdir(path.parent / name) and name not in sys.stdlib_module_names
        if _has_module(path.parent, name) or (is_package and not _has_module(start, name)):
            return True
    return _has_rival(path, start)


def _has_rival(script: Path, start: Path) -> bool:
    """Returns whether the working directory has a module like one beside the script, which any library may import."""
    if script.parent == start:
        return False
    try:
        names = {name.removesuffix(".py") for name in os.listdir(script.parent)} - {script.stem}
    except OSError:
        return False
    candidates = (name for name in names if name.isidentifier() and not name.startswith("__"))
    return any(_has_module(start, name) and _has_module(script.parent, name) for name in candidates)


def _has_module(directory: Path, name: str) -> bool:
    return any(os.path.isfile(directory / f"{name}{ending}") for ending in (*all_suffixes(), "/__init__.py"))


def _imported_names(text: str) -> Iterator[str]:
    """Yields the top-level modules that a text imports. It is not parsed, since it may be for a newer Python."""
    for source, listed in _IMPORT.findall(text):
        yield from re.findall(r"(?:^|,)\s*(\w+)", source or listed)
