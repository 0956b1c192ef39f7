"""Finds the Pythons of an image that a job may run in place of the chosen one. It runs inside the image."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

_ROOT = Path("/")
#: As deep as `/home/user/.cache/pypoetry/virtualenvs/NAME`.
_MOST_DEPTH = 6
#: Directories that are large, that have the private environments of tools, or that are Depalma's own.
_SKIPPED = frozenset({"site-packages", "dist-packages", "node_modules", "pkgs", "pipx", "uv", ".depalma"})
_OF_THE_SYSTEM = ("usr/local", "usr", ".")
_INTERPRETER = re.compile(r"python(3(\.[0-9]+t?)?)?")
#: Python 2 has no `base_prefix`, and so fails.
_PRINT_INSTALLATION = "import os, sys; print(os.__file__, sys.prefix, sys.base_prefix, sep='\\n')"
_ANSWER_WITHIN_S = 30.0


class _Installation(NamedTuple):
    """What tells one Python from another. Links, copies and wrapper scripts have that of their original."""

    library: str  #: a module of its standard library
    environment: str  #: the directory of its virtual environment, if any


def other_pythons(executable: str) -> Iterator[str]:
    """Yields one interpreter of each other installation: those on PATH, the system's, and those of environments.

    The Python on which that of `executable` is built counts only if a name on PATH leads to it.
    """
    chosen = _installation_of(executable)
    base = chosen and chosen._replace(environment="")
    seen = {chosen}
    prefixes = {*Path(executable).resolve().parents, *Path(executable).parent.resolve().parents}
    for program in _programs():
        found = _installation_of(program)
        if found and found not in seen and (found != base or shutil.which(os.path.basename(program)) == program):
            seen.add(found)
            prefixes |= {Path(program).parent.resolve().parent, Path(found.environment)}
            yield program
    yield from _environments(prefixes | {_ROOT / name for name in _OF_THE_SYSTEM})


def _programs() -> Iterator[str]:
    """Yields the files with the name of a Python on PATH and in the system's directories."""
    of_system = (str(_ROOT / name / "bin") for name in _OF_THE_SYSTEM)
    for directory in dict.fromkeys([*filter(os.path.isabs, os.get_exec_path()), *of_system]):
        if ".depalma" not in Path(directory).parts:
            names = sorted(path.name for path in Path(directory).glob("python*"))
            yield from (os.path.join(directory, name) for name in filter(_INTERPRETER.fullmatch, names))


def _installation_of(program: str) -> _Installation | None:
    """Returns None for a program that is no working Python 3."""
    try:
        output = subprocess.check_output(
            [program, "-B", "-c", _PRINT_INSTALLATION],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=_ANSWER_WITHIN_S,
        )
        library, prefix, base_prefix = map(os.path.realpath, os.fsdecode(output).splitlines()[-3:])
    except (OSError, ValueError, subprocess.SubprocessError):
        return None
    return _Installation(library, "" if prefix == base_prefix else prefix)


def _environments(left_out: set[Path]) -> Iterator[str]:
    """Yields the interpreter of each environment that an entry point or a script may activate."""
    for top, below, _ in os.walk(_ROOT):
        prefix = Path(top)
        if prefix not in left_out and "bin" in below and any(prefix.glob("lib/python3*/site-packages")):
            # Of the names of one interpreter, `python3` is the best known.
            programs = (path for path in prefix.glob("bin/python*") if _INTERPRETER.fullmatch(path.name))
            ordered = sorted(filter(os.path.exists, programs), key=lambda path: (path.name != "python3", path))
            yield from map(str, ordered[:1])
        entered = set(below) - _SKIPPED if len(prefix.relative_to(_ROOT).parts) < _MOST_DEPTH else set()
        below[:] = sorted(name for name in entered if not os.path.ismount(prefix / name))
