"""Remembers the settings, variables and modules that imports have looked for, to warn a task that has others.

A library is imported once for many tasks, often by a fork server, and so in another directory than theirs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from types import FrameType

from depalma.agent.workers.environment import SEARCH_PATH_VARIABLES, current_entries, differing_names
from depalma.shipping import loading

_WARNING = (
    "{package} was imported before this task began, so it has not seen the task's {what}; "
    "if it needs that, load it in your function, or run a command instead"
)
_WARNING_OF_VARIABLE = (
    "{package} was imported before this task began, so it has not seen the task's change of {name}; "
    "if it needs that, put it into the job's env"
)
_ENDINGS_OF_SETTINGS = (".cfg", ".conf", ".env", ".ini", ".json", ".toml", ".yaml", ".yml", "rc")
#: A worker sees no failed lookup in its own imports, since a profile function would slow them down (ADR 0040).
_WELL_KNOWN_SETTINGS = {"matplotlib": "matplotlibrc", "numba": ".numba_config.yaml"}
_COMPARED_BYTES = 65_536

#: By relative path: the package whose import has looked for the file, and the contents that it had then.
_settings: dict[str, tuple[str, bytes | None]] = {}
#: By the name of a top-level module that was missing: the package whose import has asked for it.
_missed_modules: dict[str, str] = {}
#: By the name of a variable: the package whose import has read it, and its entry (`NAME=VALUE`) after that import.
_variables: dict[bytes, tuple[str, bytes | None]] = {}


def settings_missed_by(frame: FrameType) -> list[str]:
    """Returns the missing files of settings that a frame names, since a profile function is not told an argument.

    Those below the working directory are given relative to it.
    """
    pure_path = getattr(sys.modules.get("pathlib"), "PurePath", None)
    values = (*frame.f_locals.values(), *frame.f_code.co_consts)
    # `isinstance` would wake lazy objects, by asking for their `__class__`.
    texts = [str(value) for value in values if type(value) is str or pure_path in type(value).__mro__]
    missing = [text for text in texts if text.endswith(_ENDINGS_OF_SETTINGS) and not os.path.exists(text)]
    try:
        return [path.removeprefix(os.path.join(os.getcwd(), "")) for path in missing]
    except FileNotFoundError:  # The working directory was removed.
        return missing


def note_settings(package: str, variables: Collection[str], missed_paths: Iterable[str] = ()) -> None:
    """Notes the variables that an import has read, and the files of settings that these name or that it has missed."""
    if variables and package not in sys.stdlib_module_names:
        entries = current_entries()
        for encoded in map(os.fsencode, set(variables) - SEARCH_PATH_VARIABLES):
            _variables.setdefault(encoded, (package, entries.get(encoded)))
    readers = dict.fromkeys([*missed_paths, *(os.environ.get(name, "") for name in variables)], package)
    readers |= {path: library for library, path in _WELL_KNOWN_SETTINGS.items() if library in sys.modules}
    for path, reader in readers.items():
        if path.endswith(_ENDINGS_OF_SETTINGS) and not os.path.isabs(path) and path not in _settings:
            _settings[path] = reader, _contents(path)


def note_modules(package: str, asked_for: Iterable[str]) -> None:
    """Notes the top-level modules that an import has asked for in vain."""
    for name in asked_for:
        if "." not in name and name not in sys.modules and PathFinder.find_spec(name) is None:
            _missed_modules.setdefault(name, package)


def warnings_of_settings() -> Iterator[str]:
    """Yields a warning for each file that is not, in the present working directory, what an import has found."""
    for path, (package, contents) in _settings.items():
        if _contents(path) != contents:
            yield _WARNING.format(package=package, what=f"version of {path}")


def warnings_of_modules(directories: list[str]) -> Iterator[str]:
    """Yields a warning for each module that an import has missed, and that came with the call or is in a directory."""
    for name, package in _missed_modules.items():
        if loading.is_shipped(package):
            continue  # It is imported anew.
        if loading.is_shipped(name) or PathFinder.find_spec(name, directories):
            yield _WARNING.format(package=package, what=f"module {name}")


class VariableWatch:
    """Finds the variables that a call changes too late for an import. It is made before the call."""

    def __init__(self) -> None:
        self._read = dict(_variables)
        self._has_dask = "dask" in sys.modules  #: it finds its variables by a loop, which leaves no record
        self._before = current_entries() if self._read else {}

    def warnings(self) -> Iterator[str]:
        """Yields a warning for each variable that now has another value than an earlier import has read."""
        if not self._read:
            return
        entries = current_entries()
        for name in sorted(differing_names(entries, self._before)):
            entry = entries.get(name)
            unrecorded = ("dask", None) if self._has_dask and name.startswith(b"DASK_") else ("", entry)
            package, entry_at_import = self._read.get(name, unrecorded)
            if entry != entry_at_import:
                yield _WARNING_OF_VARIABLE.format(package=package, name=name.decode(errors="replace"))


def _contents(path: str) -> bytes | None:
    if os.path.isfile(path):
        with suppress(OSError), open(path, "rb") as file:
            return file.read(_COMPARED_BYTES)
    return None
