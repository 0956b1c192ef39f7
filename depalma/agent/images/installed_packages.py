"""Lists the packages that an image's Python can import, and says what an installation has done to them."""

from __future__ import annotations

import csv
from collections.abc import Iterator, Sequence
from importlib import metadata
from typing import NamedTuple

from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version


class Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    modules: dict[str, str]  #: the hash of each module's file, by its path in `directory`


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
    record = distribution.read_text("RECORD")
    rows = csv.reader((record or "").splitlines())
    modules = {row[0]: row[1] for row in rows if len(row) > 1 and row[0].endswith((".py", ".so"))}
    name, extras = canonicalize_name(about["Name"], validate=True), about.get_all("Provides-Extra") or []
    if record is None:  # Debian's packages have no list of their files.
        tops = (distribution.read_text("top_level.txt") or name.replace("-", "_")).split()
        modules = {f"{top}{ending}": "unknown" for top in tops for ending in (".py", "/__init__.py")}
    return Package(name, about["Version"], directory, distribution.requires or [], extras, modules)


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


def replacements(before: Sequence[Package], after: Sequence[Package]) -> Iterator[str]:
    """Yields a clause for each package of the image that a new one replaces, or collides with."""
    of_image, current = importable(before), importable(after)
    kept = [package for name, package in sorted(of_image.items()) if current.get(name) == package]
    of_vendor = {name for name, package in of_image.items() if is_vendor_build(package.version)}
    installed = [package for package in after if package not in before]
    # A warning shows only the beginning of a long list, and a vendor's builds matter most.
    for new in sorted(installed, key=lambda package: (package.name not in of_vendor, package.name)):
        added = f"{new.name} {new.version}"
        if (old := of_image.get(new.name)) and old in kept:
            yield f"{added} has no effect, because Python finds the image's {old.version} first"
        elif old:
            yield f"{added} replaces the image's {old.version}"
        # Distributions of different names may have the same modules, as onnxruntime and onnxruntime-gpu do.
        for other in kept:
            common = new.modules.keys() & other.modules.keys()
            if other.name != new.name and any(new.modules[path] != other.modules[path] for path in common):
                yield f"{added} replaces modules of the image's {other.name} {other.version}"
