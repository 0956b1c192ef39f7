"""Warns if a command may import an image's copy of a module that its project has in another version.

Labs build images from their own repositories, and go on editing. A project is not installed into an image, so a script
in `scripts/` does not find the package beside that directory, and gets the one from the time of the build. Which
directories a program will search is not known before it runs, so this only warns.

This runs in the launcher, inside the image and in the task's working directory.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping

#: Where projects keep their packages, besides their top directory.
_USUAL_PLACES = ("src", "lib", "python")
#: Many libraries install these by accident.
_NOT_IMPORTED = frozenset({"tests", "test", "docs", "examples", "setup.py", "__init__.py"})


def rival_warnings(project: str, variables: Mapping[str, str], of_entry_point: str) -> Iterator[str]:
    """Yields a warning for each directory of the project whose modules may lose against the image's.

    `of_entry_point` is a directory that the image's entry point may put before all others, or empty.
    """
    project = os.path.realpath(project)
    search_path = [f"{of_entry_point}/{place}" for place in ("", *_USUAL_PLACES)] if of_entry_point else []
    if python_path := variables.get("PYTHONPATH"):
        search_path += python_path.split(":")  # An empty entry stands for the working directory.
    for site in _site_directories(variables):
        search_path += [site, *_editable_directories(site)]

    settled: set[str] = set()  # directories of the project that come earlier, or that have had their warning
    for directory in dict.fromkeys(map(os.path.realpath, search_path)):
        if os.path.commonpath([project, directory]) == project:
            settled.add(directory)
            continue
        for own in sorted(_counterparts(directory, project) - settled):
            if module := _differing_module(own, directory, _NOT_IMPORTED):
                settled.add(own)
                yield (
                    f"Python may import the image's {os.path.join(directory, module)} in place of the project's "
                    f"{os.path.relpath(f'{own}/{module}', project)}, which differs; to be sure of the project's "
                    f"modules, put '{os.path.relpath(own)}' first in PYTHONPATH"
                )


def _site_directories(variables: Mapping[str, str]) -> Iterator[str]:
    """Yields the directories that may hold the packages of the user, and of the Pythons on PATH."""
    programs = variables.get("PATH", "").split(":")
    prefixes = [f"{variables.get('HOME', '')}/.local", *(os.path.dirname(path.rstrip("/")) for path in programs)]
    for prefix in dict.fromkeys(prefixes):
        for name in sorted(name for name in _entries(f"{prefix}/lib") if name.startswith("python3")):
            yield f"{prefix}/lib/{name}/site-packages"
            yield f"{prefix}/lib/{name}/dist-packages"


def _editable_directories(site: str) -> Iterator[str]:
    """Yields the directories to which `pip install -e` has led a Python, by a path file or by setuptools' finder."""
    for name in sorted(_entries(site)):
        if name.endswith(".pth"):
            lines = _text(f"{site}/{name}").splitlines()
            yield from (line for line in lines if os.path.isabs(line) and os.path.isdir(line))
        elif name.startswith("__editable__"):
            yield from map(os.path.dirname, re.findall(r"': '(/[^']+)'", _text(f"{site}/{name}")))


def _counterparts(directory: str, project: str) -> set[str]:
    """Returns the project's directories of which one in the image may be a copy: for `/app/libs/a` also `libs/a`."""
    parts = directory.split("/")[1:]
    endings = ["/".join(parts[start:]) for start in range(len(parts))]
    return {os.path.realpath(f"{project}/{path}") for path in ("", *_USUAL_PLACES, *endings)}


def _differing_module(own: str, rival: str, skipped: frozenset[str] = frozenset()) -> str:
    """Returns the relative path of a Python file that both directories have with other contents; else it is empty."""
    names = _entries(own) - skipped
    for name in sorted(names & _entries(rival) if names else ()):
        one, other = f"{own}/{name}", f"{rival}/{name}"
        if name.endswith(".py") and _text(one) != _text(other):
            return name
        if name.isidentifier() and not os.path.islink(one) and (module := _differing_module(one, other)):
            return f"{name}/{module}"
    return ""


def _entries(directory: str) -> set[str]:
    try:
        return set(os.listdir(directory))
    except OSError:
        return set()


def _text(path: str) -> str:
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):
        return ""
    with open(path, "rb") as file:
        return os.fsdecode(file.read())
