"""Has Pipenv read a `Pipfile.lock`."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from packaging.utils import canonicalize_name

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.managers.pins import LockedFile, Pin, exported_pins
from depalma.client.project.managers.tool import ask
from depalma.client.project.request import ProjectError


class PipenvLock:
    """A `PinnedLock` with what `pipenv sync` installs: `[packages]`, but not `[dev-packages]`."""

    tool = "pipenv"
    own_name = ""  # A Pipfile lists its own package like any other.

    def __init__(self, file: Path, watched: WatchedFiles) -> None:
        self._file = file
        self._lock = json.loads(watched.text(file))
        watched.watch(file.with_name("Pipfile"))
        requires = self._lock["_meta"].get("requires", {})
        version = requires.get("python_version") or requires.get("python_full_version", "")
        self.requires_python: str = f"=={version}.*" if version[:1].isdigit() else version

    def environment(self) -> Path | None:
        """Returns no virtual environment: that only serves to choose the Python, whose version this lock names."""
        return None  # The lock names the version of Python.

    def files(self) -> Iterator[LockedFile]:
        for name, package in self._lock["default"].items():
            yield from (LockedFile(name, "", one) for one in package.get("hashes", ()))

    def pins(self, python: str, extras: Sequence[str]) -> list[Pin]:
        """Returns the locked packages as `pipenv requirements` lists them, each with its index.

        A stale lock is refused.
        """
        if extras:
            raise ProjectError(f"{self._file} has no extras; give --with the packages themselves")
        variables = {"PIPENV_PIPFILE": str(self._file.with_name("Pipfile")), "PIPENV_DONT_LOAD_ENV": "1"}
        ask(self._file, "pipenv", "verify", variables=variables)
        text = ask(self._file, "pipenv", "requirements", variables=variables)

        # The export does not say which source a package comes from.
        sources = {source.get("name"): os.path.expandvars(source["url"]) for source in self._lock["_meta"]["sources"]}
        assigned = {
            str(canonicalize_name(name)): (sources[package["index"]],)
            for name, package in self._lock["default"].items()
            if package.get("index", "") in sources
        }
        anywhere = tuple(sources.values())
        return [pin._replace(indexes=assigned.get(pin.name, anywhere)) for pin in exported_pins(text)]
