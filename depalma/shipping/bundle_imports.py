"""In a worker: has imports find an unpacked bundle, before the code log and what is installed."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType

from depalma.shipping import bundle


def install(directory: str) -> list[str]:
    """Makes the modules of a bundle importable, and returns their names.

    They come before the code log, or whoever has added a `helpers.py` there would replace everybody's own.
    """
    with open(f"{directory}/{bundle.MODULES}", encoding="utf-8") as file:
        names = file.read().splitlines()
    prefixes = tuple(f"{name}." for name in names)
    for name in [name for name in sys.modules if f"{name}.".startswith(prefixes)]:
        del sys.modules[name]  # the host's own, from the fork server
    tops = {name.partition(".")[0] for name in names}
    homes = {top: directory if _in_code_log(top) else _same_on_host(top, directory) or directory for top in tops}
    sys.path.insert(1, directory)
    sys.meta_path.insert(0, _Finder(directory, homes, frozenset(names)))
    return names


def _in_code_log(top: str) -> bool:
    """Returns whether the code log, which is the first entry of a worker's `sys.path`, has this top-level name."""
    return PathFinder.find_spec(top, sys.path[:1]) is not None


def _same_on_host(name: str, directory: str) -> str:
    """Returns the directory from which this host imports the very same sources by itself, if it does.

    That is a shared file system or an equal checkout, and its code may rely on files around it that were not sent.
    """
    spec = _spec_on_host(name)
    if spec is None:
        return ""
    home = os.path.dirname(next(iter(spec.submodule_search_locations or ()), spec.origin or ""))
    try:
        same = [_read(path) == _read(home + path[len(directory) :]) for path in _files_of(f"{directory}/{name}")]
    except OSError:
        return ""
    return home if same and all(same) else ""


def _spec_on_host(name: str) -> ModuleSpec | None:
    """Returns how this host would import a top-level module without any bundle."""
    finders = (finder for finder in sys.meta_path if hasattr(finder, "find_spec") and not isinstance(finder, _Finder))
    return next(filter(None, (finder.find_spec(name, None) for finder in finders)), None)


def _files_of(module: str) -> Iterator[str]:
    """Yields the files of a module or package, but for compiled ones: each machine builds its own."""
    if os.path.exists(f"{module}.py"):
        yield f"{module}.py"
    for parent, _, names in os.walk(module):
        if not parent.endswith("__pycache__"):
            yield from (f"{parent}/{name}" for name in names if not name.endswith((".so", ".pyd")))


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


class _Finder:
    """Finds the modules of a bundle.

    `homes` gives for each top-level name the directory in which the module appears to be. The modules in `first` are
    looked for only there, even within a namespace package.
    """

    def __init__(self, directory: str, homes: dict[str, str], first: frozenset[str]) -> None:
        self._first = first
        self._directory = directory
        self._homes = homes

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Finds a module of the shipped user code for Python's import system; None leaves it to the other finders.

        If the host has the same sources, the module gets the host's path, so that it finds the files around it. It
        still runs the source that was sent, since the host's may be edited meanwhile.
        """
        home = self._homes.get(name.partition(".")[0])
        if home is None:
            return None
        spec = PathFinder.find_spec(name, path or [home])
        comes_first = any(f"{first}.".startswith(f"{name}.") for first in self._first)
        if path and comes_first:
            in_bundle = PathFinder.find_spec(name, [os.path.join(home, *name.split(".")[:-1])])
            # Where both are parts of a namespace package, the search above has found all of its parts.
            is_namespace = spec is not None and spec.origin is None
            if in_bundle is not None and (in_bundle.origin or not is_namespace):
                spec = in_bundle
        if spec is None:
            return None
        if spec.origin is None and path is None:
            # A namespace package keeps its other parts, but does not yield to an installed package of its name.
            whole = PathFinder.find_spec(name, [sys.path[0], home, *sys.path[1:]])
            return whole if whole is not None and whole.origin is None else spec
        if home != self._directory and spec.origin and spec.origin.startswith(home) and spec.origin.endswith(".py"):
            sent = self._directory + spec.origin[len(home) :]
            if os.path.exists(sent):
                spec.loader = _SentSource(name, spec.origin, sent)
        return spec


class _SentSource(SourceFileLoader):
    """Runs the source that was sent in the place of the host's file, which may be edited meanwhile."""

    def __init__(self, name: str, path: str, sent: str) -> None:
        super().__init__(name, path)
        self._sent = SourceFileLoader(name, sent)

    def get_code(self, fullname: str) -> CodeType | None:
        """Returns the code of the source that was sent, although the module's path is that of the host's file."""
        return self._sent.get_code(fullname)
