"""Lists the packages that an image's Python can import, and their modules."""

from __future__ import annotations

import csv
import os
import sys
from collections.abc import Sequence
from importlib import metadata
from typing import NamedTuple

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version

from depalma.agent.images.python_start import stem_of

#: Many libraries install these by accident, and Python's own modules always come before their backports.
_NOT_WANTED = sys.stdlib_module_names | {"tests", "test", "docs", "examples", "setup"}


class Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    module_files: dict[str, list[str]]  #: the rest of each row of its RECORD, by the file's relative path

    def outermost_modules(self) -> dict[str, str]:
        """Returns the `stem_of` each module that no regular package contains, by names such as `google.protobuf`."""
        found = {}
        for file in self.module_files:
            *directories, name = file.split("/")
            names = directories if name.startswith("__init__.") else [*directories, name.partition(".")[0]]
            if names and names[0] not in _NOT_WANTED and all(map(str.isidentifier, names)):
                found[".".join(names)] = file
        return {
            name: stem_of(os.path.join(self.directory, file))
            for name, file in found.items()
            if not any(name.rsplit(".", depth)[0] in found for depth in range(1, name.count(".") + 1))
        }


def installed_packages(search_path: Sequence[str]) -> list[Package]:
    """Returns all copies, in the order in which Python looks for them."""
    found = []
    for directory in search_path:
        for distribution in metadata.distributions(path=[directory]):
            try:
                found.append(_package(distribution, directory))
            except (OSError, ValueError, csv.Error):
                continue  # Images have leftovers of removed packages, which pip skips too.
    return found


def _package(distribution: metadata.Distribution, directory: str) -> Package:
    about = distribution.metadata
    if not about or "Name" not in about or "Version" not in about:
        raise ValueError("incomplete metadata")
    name, extras = canonicalize_name(about["Name"], validate=True), about.get_all("Provides-Extra") or []
    rows = filter(None, csv.reader((distribution.read_text("RECORD") or "").splitlines()))
    files = {path: rest for path, *rest in rows if path.endswith((".py", ".so"))}
    return Package(name, about["Version"], directory, distribution.requires or [], extras, files)


def parsed_requirement(text: str) -> Requirement | None:
    """Returns a requirement with its canonical name; None for other texts, such as a bare address."""
    try:
        requirement = Requirement(text)
    except InvalidRequirement:
        return None
    requirement.name = canonicalize_name(requirement.name)
    return requirement


def parsed_version(text: str) -> Version | None:
    """Returns None for a text that is no version by PEP 440, as some of Debian's are."""
    try:
        return Version(text)
    except InvalidVersion:
        return None


def is_vendor_build(text: str) -> bool:
    """Returns whether a version is a prerelease or a local one, which an index is unlikely to have."""
    version = parsed_version(text)
    return version is not None and (version.is_prerelease or version.local is not None)


def importable(packages: Sequence[Package]) -> dict[str, Package]:
    """Returns the copy of each package that Python imports, by name."""
    return {package.name: package for package in reversed(packages)}
