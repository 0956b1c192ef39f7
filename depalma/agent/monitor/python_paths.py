"""Finds the directories that a Python interpreter consists of. Standard library only, and little of that."""

from __future__ import annotations

import os

#: A Python that is installed there is a part of the host's own software.
_SYSTEM_PREFIXES = ("/", "/usr", "/usr/local")


def python_paths(interpreter: str) -> list[str]:
    """Returns an interpreter's virtual environment, if any, and its installation, unless that is the system's.

    Of a program that lies in neither, such as a wrapper in `~/bin`, it returns only the file. It may hang.
    """
    paths, program = [], os.path.realpath(interpreter)
    if os.path.isfile(settings := f"{_prefix_of(interpreter)}/pyvenv.cfg"):
        paths.append(_prefix_of(interpreter))
        with open(settings, errors="surrogateescape") as file:
            values = {name.strip(): value.strip() for name, _, value in (line.partition("=") for line in file)}
        if not os.path.islink(interpreter):  # It is a copy, as `venv --copies` makes it.
            program = os.path.realpath(values.get("executable") or f"{values.get('home')}/python3")
    prefix = _prefix_of(program)
    return paths if prefix in _SYSTEM_PREFIXES else [*paths, prefix if _has_standard_library(prefix) else program]


def _prefix_of(program: str) -> str:
    return os.path.dirname(os.path.dirname(program))


def _has_standard_library(prefix: str) -> bool:
    libraries = filter(os.path.isdir, (f"{prefix}/lib", f"{prefix}/lib64"))
    names = (f"{top}/{name}" for top in libraries for name in os.listdir(top) if name.startswith(("python", "pypy")))
    return any(os.path.isfile(f"{name}/os.py") for name in names)
