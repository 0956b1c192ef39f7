"""In a worker: loads a module from the file that was sent, under the path of its place, which may not be readable."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from importlib.machinery import ExtensionFileLoader, ModuleSpec, SourceFileLoader, SourcelessFileLoader
from types import CodeType, ModuleType
from typing import Any

from depalma.shipping import source_lines


def spec_at(place: str, sent: ModuleSpec) -> ModuleSpec:
    """Returns the spec of a module that was found in a bundle, and whose `__file__` is to be `place`."""
    kinds: dict[type, type[SentLoader]] = {ExtensionFileLoader: _Extension, SourcelessFileLoader: _Bytecode}
    loader: Any = kinds.get(type(sent.loader), _Source)(place, sent)
    spec = ModuleSpec(sent.name, loader, origin=place)
    spec.has_location = True
    if sent.submodule_search_locations is not None:
        spec.submodule_search_locations = [os.path.dirname(place)]
    return spec


def has_same_files(place: str, sent: str, except_for: Iterable[str]) -> bool:
    """Returns whether `place` has the file or directory `sent` unchanged, but for the files with some endings."""
    endings = (".pyc", *except_for)
    paths = (f"{parent}/{name}" for parent, _, names in os.walk(sent) for name in names if not name.endswith(endings))
    try:
        if not os.path.isdir(sent):
            return _read(sent) == _read(place)
        return bool(os.listdir(place)) and all(_read(path) == _read(place + path[len(sent) :]) for path in paths)
    except OSError:
        return False


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


class SentLoader:
    """What the loaders of sent modules have in common. Libraries expect the standard ones, so each derives from one."""

    def __init__(self, place: str, sent: ModuleSpec) -> None:
        self.name, self.path = sent.name, place
        self.sent_file = str(sent.origin)
        self._sent = sent
        self._resources = ""

    def get_data(self, path: str) -> bytes:
        """Reads a file for `pkgutil.get_data`, or the module's own. Errors: OSError."""
        if path == self.path:
            return _read(self.sent_file)
        if (below := os.fspath(path).removeprefix(f"{os.path.dirname(self.path)}/")) != os.fspath(path):
            return _read(f"{self._directory_of_resources()}/{below}")
        return _read(path)

    def get_resource_reader(self, _module: object = None) -> Any:
        """Returns the files around the module for `importlib.resources`."""
        loader = SourceFileLoader(self.name, f"{self._directory_of_resources()}/__init__.py")
        return loader.get_resource_reader(self.name)

    def _directory_of_resources(self) -> str:
        """Returns the module's place if that has the data that was sent, since it also has what was left out."""
        if not self._resources:
            place, sent = os.path.dirname(self.path), os.path.dirname(self.sent_file)
            is_in_package = os.path.exists(f"{sent}/__init__.py")  # Otherwise no data was sent.
            self._resources = sent if is_in_package and not has_same_files(place, sent, [".py"]) else place
        return self._resources


class _Source(SentLoader, SourceFileLoader):  # type: ignore[misc]
    def get_code(self, fullname: str) -> CodeType | None:
        """Returns the code that was sent, and has tracebacks and `inspect` show its text, whatever the place has."""
        name = self.path
        with suppress(ImportError, SyntaxError, UnicodeError):  # Compiling tells of that.
            name = source_lines.register(self.path, 1, self.get_source(fullname) or "")
        try:
            # This keeps the bytecode in the bundle. Beside the place, it would pass for that of the file there.
            code = SourceFileLoader(fullname, self.sent_file).get_code(fullname)
        except SyntaxError as error:
            error.filename = self.path
            raise
        return code and source_lines.with_file_name(code, name)


class _Bytecode(SentLoader, SourcelessFileLoader):
    pass


class _Extension(SentLoader, ExtensionFileLoader):
    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Has the system load the library that was sent."""
        module = super().create_module(self._sent)
        module.__file__ = self.path
        return module
