"""In a worker: has imports find an unpacked bundle, before the code log and what is installed.

A module runs what was sent, but its `__file__` and `__path__` name its *place*: where it lies in the worker's copy of
the project, or else where the caller has it (docs/adr/0083). No import needs that place to exist or to be readable.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import import_module, machinery
from importlib.machinery import ExtensionFileLoader, FileFinder, ModuleSpec, PathFinder
from types import ModuleType

from depalma.model.attempts.in_task import COPY_SUFFIX, HIDES_POSITION, JOB_PROJECT
from depalma.model.data.module_origins import ORIGINS, Origins
from depalma.shipping import bundle, sent_loaders

_LOADERS = (
    (ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
    (machinery.SourceFileLoader, machinery.SOURCE_SUFFIXES),
    (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
)
_ENDINGS_OF_CODE = (".py", ".pyc", ".pyi", ".so", "py.typed")


def install(directory: str) -> SentCode:
    """Makes the modules of a bundle importable. Errors: OSError, ValueError.

    They come before the code log, or whoever has added a `helpers.py` there would replace everybody's own.
    """
    code = SentCode(directory)
    prefixes = tuple(f"{name}." for name in code.names)
    for name in [name for name in sys.modules if f"{name}.".startswith(prefixes)]:
        del sys.modules[name]  # the host's own, from the fork server
    if directory not in sys.path:
        sys.path.insert(1, directory)
    sys.meta_path.insert(0, code)
    sys.path_hooks.insert(0, code.finder_of)
    sys.path_importer_cache.clear()
    return code


def replace_stand_in(stand_in: ModuleSpec, name: str) -> None:
    """Installs a bundle in a process that a task has started, and imports the module whose stand-in that has found.

    Stored bundles refer to this by name. `name` is `__main__` for `python -m`.
    """
    directory = os.path.dirname(str(stand_in.origin))
    sys.modules.pop(stand_in.name, None)
    if not any(isinstance(one, SentCode) and one.directory == directory for one in sys.meta_path):
        install(directory)
    if name == "__main__":
        import runpy

        runpy.run_module(stand_in.name, run_name=name, alter_sys=True)
    else:
        import_module(stand_in.name)


class SentCode:
    """Finds the modules of one bundle, and knows their places. Errors: OSError, ValueError."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        with open(f"{directory}/{bundle.MODULES}", encoding="utf-8") as file:
            self.names = file.read().splitlines()
        self.tops = {name.partition(".")[0] for name in self.names}
        self._withholds: dict[str, bool] = {}
        #: By the path of each module and whole package below `_files`.
        self._places: dict[str, str]
        try:
            with open(f"{directory}/{ORIGINS}", "rb") as origins:
                self._files, self._places = f"{directory}/{bundle.FILES}", _places_of(Origins.decode(origins.read()))
        except FileNotFoundError:  # A job of 0.7 or older has its modules where the host would import them from.
            self._files = directory
            on_host = {top: spec for top in self.tops if (spec := self._spec_on_host(top))}
            self._places = dict(_unit_of(top, str(spec.origin)) for top, spec in on_host.items())
        #: Likewise for all directories of packages, also of namespace packages, whose parts may have several places.
        self._directories = list(
            dict.fromkeys(pair for unit in self._places.items() for pair in _directories_of(*unit))
        )

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Finds a module of the sent code for Python's import system; None leaves it to the other finders.

        What was sent comes first, even within a namespace package.
        """
        top, *below = name.split(".")
        if top not in self.tops:
            return None
        spec = PathFinder.find_spec(name, path or [self.directory])
        if path and any(f"{first}.".startswith(f"{name}.") for first in self.names):
            in_bundle = PathFinder.find_spec(name, [os.path.join(self._files, top, *below[:-1])])
            # Where both are parts of a namespace package, the search above has found all of its parts.
            is_namespace = spec is not None and spec.origin is None
            if in_bundle is not None and (in_bundle.origin or not is_namespace):
                spec = in_bundle
        if path and (spec is None or isinstance(spec.loader, ExtensionFileLoader)):
            return self._built_by_host(name) or spec
        if spec is not None and spec.origin is None and path is None:
            # A namespace package keeps its other parts, but does not yield to an installed package of its name.
            whole = PathFinder.find_spec(name, list(dict.fromkeys([*sys.path[:1], self.directory, *sys.path[1:]])))
            return whole if whole is not None and whole.origin is None else spec
        return spec

    def finder_of(self, entry: str) -> FileFinder:
        """Is the path hook for the bundle's directories, and for the places of its packages. Errors: ImportError."""
        entry = os.path.normpath(entry)
        if entry == self.directory or _is_within(entry, self._files):
            return _SentDirectory(self, self._files if entry == self.directory else entry, "")
        for inner, place in self._directories:
            if _is_within(entry, place) and os.path.isdir(sent := f"{self._files}/{inner}{entry[len(place) :]}"):
                return _SentDirectory(self, sent, entry)
        raise ImportError("it is no directory of sent code", path=entry)

    def places_of(self, sent: str) -> list[str]:
        """Returns the place of a path in the bundle. The directory of a namespace package may have several."""
        inner = sent.removeprefix(f"{self._files}/")
        found = [place + inner[len(unit) :] for unit, place in self._places.items() if _is_within(inner, unit)]
        return found[:1] or [place for directory, place in self._directories if directory == inner] or [sent]

    def withholds_file(self, sent: str) -> bool:
        """Returns whether a module gets no `__file__`, since `glob` would find nothing there and raise nothing.

        That is so if its place cannot be listed, and the call is sealed or the module's package has brought data.
        """
        inner = sent.removeprefix(f"{self._files}/")
        unit = next((unit for unit in self._places if _is_within(inner, unit)), None)
        if unit is not None and unit not in self._withholds:
            is_package = os.path.isdir(f"{self._files}/{unit}")
            try:
                os.scandir(self._places[unit] if is_package else os.path.dirname(self._places[unit])).close()
                self._withholds[unit] = False
            except OSError:
                names = (name for _, _, names in os.walk(f"{self._files}/{unit}") for name in names)
                has_data = any(not name.endswith(_ENDINGS_OF_CODE) for name in names)
                self._withholds[unit] = has_data or HIDES_POSITION in os.environ  # All sealed calls have it.
        return unit is not None and self._withholds[unit]

    def why_missing(self, path: str) -> str:
        """Returns why a file near a sent module is not on this host; empty if that has nothing to do with sending."""
        if _is_within(path, self._files):
            inner = path.removeprefix(f"{self._files}/")
            with open(f"{self.directory}/{bundle.LEFT_OUT}", encoding="utf-8") as file:
                lines = [line.partition("\t") for line in file.read().splitlines()]
            reason = next((reason for name, _, reason in lines if _is_within(inner, name)), "no package carries it")
            return f"{inner} was not sent with your code: {reason}. Pass its content, or use the option `inputs`."
        for unit, place in self._places.items():
            if _is_within(path, os.path.dirname(place)) and not os.path.exists(place):
                return (
                    f"{unit} was sent as code, but this host has no {place}, and so none of the files around it. "
                    "Send them in a `project`, or read a package's data with importlib.resources."
                )
        return ""

    def _spec_on_host(self, top: str) -> ModuleSpec | None:
        """Returns how this host would import a top-level name without the bundle, if that gives the same files."""
        spec = PathFinder.find_spec(top, [entry for entry in sys.path if entry != self.directory])
        if spec is None or not spec.origin:
            return None
        unit, place = _unit_of(top, spec.origin)
        return spec if sent_loaders.has_same_files(place, f"{self._files}/{unit}", [".so", ".pyd"]) else None

    def _built_by_host(self, name: str) -> ModuleSpec | None:
        """Returns a compiled module of a package, if this host has built it from the same files, as for a project."""
        top, *between, _ = name.split(".")
        package = self._spec_on_host(top)
        if package is None or not package.submodule_search_locations:
            return None
        spec = FileFinder(os.path.join(package.submodule_search_locations[0], *between), _LOADERS[0]).find_spec(name)
        return spec if spec and spec.loader else None


class _SentDirectory(FileFinder):
    """Finds the modules in a directory of a bundle, and then any others that this host has at its place."""

    def __init__(self, code: SentCode, sent: str, place: str) -> None:
        super().__init__(sent, *_LOADERS)  # `pkgutil` lists this directory.
        self._code = code
        self._place = place

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        """Finds a module for Python's import system."""
        sent = super().find_spec(fullname)
        if sent is not None and sent.origin:
            spec = sent_loaders.spec_at(self._code.places_of(sent.origin)[0], sent)
            spec.has_location = not self._code.withholds_file(sent.origin)
            return spec
        if sent is not None and sent.submodule_search_locations:  # It is a part of a namespace package.
            sent.submodule_search_locations = self._code.places_of(sent.submodule_search_locations[0])
        elif self._place:
            with suppress(OSError):  # A sandbox may forbid it.
                return FileFinder(self._place, *_LOADERS).find_spec(fullname)
        return sent


def _places_of(origins: Origins) -> dict[str, str]:
    """Returns the places of modules and packages. The variables tell the project, since child processes have them."""
    places = {unit: path for unit, (path, _) in origins.paths.items()}
    if (project := os.environ.get(JOB_PROJECT)) and (scratch := os.environ.get("DEPALMA_SCRATCH")):
        for unit, place in origins.in_project(json.loads(project).get("origins", {})).items():
            places[unit] = os.path.normpath(f"{scratch}{COPY_SUFFIX}/{place}")
    return places


def _unit_of(top: str, file: str) -> tuple[str, str]:
    """Returns the path in a bundle and the place of the top-level module or package with this file."""
    directory, name = os.path.split(file)
    return (top, directory) if name.startswith("__init__.") else (name, file)


def _directories_of(unit: str, place: str) -> Iterator[tuple[str, str]]:
    """Yields a unit if it is a package, and the namespace packages above it, each with its place."""
    while unit:
        if "." not in os.path.basename(unit):
            yield unit, place
        unit, place = os.path.dirname(unit), os.path.dirname(place)


def _is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")
