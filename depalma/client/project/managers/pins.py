"""What Poetry, PDM and Pipenv have in common: their locks have versions and hashes, but no URLs."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from packaging.utils import canonicalize_name

from depalma.client.project.lock import Package, file_entries, file_name
from depalma.client.project.managers.tool import unusable


class Pin(NamedTuple):
    """A locked package whose files are still to be looked up."""

    requirement: str  #: a line of a requirements file, without its marker
    marker: str = ""
    indexes: tuple[str, ...] = ()  #: in the order of searching, with their logins; none = PyPI or the user's mirror
    find_links: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The package's name, if the requirement begins with it."""
        return canonicalize_name(re.split(r"[\[=@ ]", self.requirement)[0])

    @property
    def line(self) -> str:
        return f"{self.requirement} ; {self.marker}" if self.marker else self.requirement


class LockedFile(NamedTuple):
    """A file that a lock allows for a package."""

    package: str
    name: str  #: empty if the lock has only hashes
    hash: str  #: such as `sha256:8b74…`


class PinnedLock(Protocol):
    """A lock of one of these tools. Errors of all methods: ConfigError."""

    tool: str
    requires_python: str  #: alternatives are separated by `||`
    own_name: str  #: of the project's own package; empty if the tool does not install one

    def environment(self) -> Path | None:
        """Returns the project's virtual environment on this machine, if the tool knows one."""

    def pins(self, python: str, extras: Sequence[str]) -> list[Pin]:
        """Returns the packages of the default groups and of these extras. A stale lock is refused."""

    def files(self) -> Iterable[LockedFile]:
        """Returns the files of all packages."""


def exported_pins(requirements: str) -> Iterator[Pin]:
    """Yields the packages of a requirements file that a tool has written without hashes."""
    for line in map(str.strip, requirements.splitlines()):
        if line and (line.startswith("-e") or not line.startswith(("#", "-"))):
            requirement, _, marker = line.partition(";")
            # `torch==2.5.1` would also match `2.5.1+cpu`. What an extra needs has lines of its own.
            exact = re.sub(r"^([\w.-]+)(\[.*\])?===?", r"\1===", requirement.strip())
            yield Pin(exact, marker.strip())


def keep_locked_files(packages: list[Package], lock: PinnedLock, path: Path) -> None:
    """Removes the files that an index offers but the lock does not allow. Errors: ProjectError if none is left."""
    allowed: dict[str, dict[str, str]] = {}  #: for each package, the names of files by their hashes
    for file in lock.files():
        if file.hash.startswith("sha256:"):
            allowed.setdefault(canonicalize_name(file.package), {})[file.hash.removeprefix("sha256:")] = file.name

    for package in packages:
        names = allowed.get(package["name"])
        if not names or not any(file_entries(package)):
            continue
        hashes = {name: sha256 for sha256, name in names.items()}
        for entry in list(file_entries(package)):
            # If the index states no hash, the lock's is checked when the file is downloaded.
            sha256 = entry.get("hashes", {}).get("sha256") or hashes.get(file_name(entry))
            if sha256 in names:
                entry["hashes"] = {"sha256": sha256}
            elif entry in package.get("wheels", ()):
                package["wheels"].remove(entry)
            else:
                del package["sdist" if "sdist" in package else "archive"]
        if not any(file_entries(package)):
            reason = f"no file of {package['name']} {package.get('version', '')} has the hash that was locked"
            raise unusable(path, reason, f"If you trust the new files, make the lock anew with `{lock.tool} lock`")
