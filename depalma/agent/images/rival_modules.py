"""Warns if a task may import an image's module in place of one that its project has under the same name.

Labs build images from their own repositories, and go on editing. A project is not installed into an image, so a program
may get the code from the time of the build. Putting the project first would be wrong as often: its `utils.py` would
hide that of a library on the image's PYTHONPATH. Contents are not compared, since equal modules may read unequal files.

This runs inside the image and in the task's working directory: in the launcher for commands, and in workers.
"""

from __future__ import annotations

import os
import re
import zipimport
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

#: Many libraries install these by accident.
_NOT_IMPORTED = frozenset({"tests", "test", "docs", "examples", "setup.py", "__init__.py"})
_MOST_NAMED = 3


class _Module(NamedTuple):
    """A Python file of the project, as it could be imported."""

    directory: str  #: what would have to be on Python's path, relative to the project
    file: str  #: relative to that


def rival_warning(snapshot: str, own_copies: list[str], search_path: Iterable[str]) -> str:
    """Returns the warning for a task, or an empty string.

    The project's files are listed in the host's `snapshot`, since the task's `own_copies` may also hold large inputs.
    """
    own_prefixes = tuple(f"{os.path.realpath(path)}/" for path in own_copies)
    undecided = _modules_by_top_name(snapshot)
    rivals = []
    for directory in dict.fromkeys(map(os.path.realpath, _with_installed(search_path))):
        is_own = f"{directory}/".startswith(own_prefixes)
        for name, module in sorted(_namesakes_in(directory, undecided)):
            del undecided[name]
            if not is_own:
                rivals.append(f"{os.path.join(directory, name)} for {os.path.join(module.directory, name)}")
    if not rivals:
        return ""
    more = f" and {len(rivals) - _MOST_NAMED} more" if rivals[_MOST_NAMED:] else ""
    return (
        f"Python may import the image's modules in place of the project's: {', '.join(rivals[:_MOST_NAMED])}{more}; "
        "if you mean the project's, begin PYTHONPATH with the absolute paths of their directories"
    )


def _modules_by_top_name(snapshot: str) -> dict[str, list[_Module]]:
    """Returns the project's modules by the first part of their `file`, such as `lab` or `model.py`.

    Any directory that is no package may be meant for Python's path, as in a workspace or with a vendored library.
    """
    found: dict[str, list[_Module]] = {}
    packages = set()
    for path, _, files in os.walk(snapshot):
        parts = path.removeprefix(snapshot).split("/")[1:]
        if "__init__.py" in files and parts and parts[-1] != "src":
            packages.add("/".join(parts))
        for name in (name for name in files if name.endswith(".py")):
            for depth, top_name in enumerate([*parts, name]):
                directory = "/".join(parts[:depth])
                if directory not in packages and top_name not in _NOT_IMPORTED:
                    found.setdefault(top_name, []).append(_Module(directory, "/".join([*parts[depth:], name])))
    return found


def _namesakes_in(directory: str, modules: Mapping[str, list[_Module]]) -> Iterator[tuple[str, _Module]]:
    """Yields the top names under which a directory or a zipped egg has one of these modules, and that module."""
    if os.path.isfile(directory):
        yield from ((name, own[0]) for name, own in modules.items() if _is_in_egg(directory, name))
    for name in modules.keys() & _entries(directory):
        if module := next((one for one in modules[name] if os.path.isfile(f"{directory}/{one.file}")), None):
            yield name, module


def _is_in_egg(egg: str, name: str) -> bool:
    try:
        zipimport.zipimporter(egg).is_package(name.removesuffix(".py"))
    except (ImportError, EOFError):  # It lacks the module, or is no archive.
        return False
    return True


def search_path_of(program: str, variables: Mapping[str, str], of_entry_point: str = "") -> Iterator[str]:
    """Yields the directories from which a command's Python may import, in their order.

    `of_entry_point` is a directory that the image's entry point may put before all others.
    """
    if of_entry_point:
        yield of_entry_point
        yield f"{of_entry_point}/src"
    if python_path := variables.get("PYTHONPATH"):
        # Any other program may change its directory before it starts Python, and with that what `.` means.
        is_python = os.path.basename(program).startswith("python")
        yield from (entry for entry in python_path.split(":") if is_python or os.path.isabs(entry))
    yield from _site_directories(variables)


def _with_installed(search_path: Iterable[str]) -> Iterator[str]:
    """Yields a search path together with what its directories of packages lead to."""
    for directory in search_path:
        yield directory
        if directory.endswith("-packages"):
            yield from _editable_directories(directory)


def _site_directories(variables: Mapping[str, str]) -> Iterator[str]:
    """Yields the directories that may hold the packages of the user, and of the Pythons on PATH."""
    programs = variables.get("PATH", "").split(":")
    if {"/bin", "/usr/bin"}.intersection(programs):
        programs.append("/usr/local/bin")  # pip installs there for the system's Python.
    prefixes = [f"{variables.get('HOME', '')}/.local", *(os.path.dirname(path.rstrip("/")) for path in programs)]
    for prefix in dict.fromkeys(prefixes):
        for name in sorted(name for name in _entries(f"{prefix}/lib") if name.startswith("python3")):
            yield f"{prefix}/lib/{name}/site-packages"
            yield f"{prefix}/lib/{name}/dist-packages"


def _editable_directories(site: str) -> Iterator[str]:
    """Yields the editable installations and eggs that path files and setuptools' finders name."""
    for name in sorted(_entries(site)):
        if name.endswith(".pth"):
            lines = _text(f"{site}/{name}").splitlines()
            yield from filter(os.path.exists, (os.path.join(site, line) for line in lines))
        elif name.startswith("__editable__"):
            yield from map(os.path.dirname, re.findall(r"': '(/[^']+)'", _text(f"{site}/{name}")))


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
