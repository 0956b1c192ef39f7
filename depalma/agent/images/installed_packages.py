"""Lists the packages that an image's Python can import, and says what an installation has done to them."""

from __future__ import annotations

import csv
import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import metadata
from typing import NamedTuple

from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version

_MODULE_ENDINGS = (".py", ".so")


class Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    modules: dict[str, str]  #: the hashes of each module's files, by `_module_of`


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
    return Package(name, about["Version"], directory, distribution.requires or [], extras, _modules(distribution, name))


def _modules(distribution: metadata.Distribution, name: str) -> dict[str, str]:
    unknown_hash = f"unknown in {name}"  # It equals no other package's.
    record = distribution.read_text("RECORD")
    modules: dict[str, str] = {}
    for row in sorted(csv.reader((record or "").splitlines())):
        if len(row) > 1 and row[0].endswith(_MODULE_ENDINGS):
            module = _module_of(row[0])
            modules[module] = modules.get(module, "") + (row[1] or unknown_hash)
    # Debian's packages have no list of their files, and that of an editable package leaves out its modules.
    if record is None or _is_editable(distribution):
        tops = (distribution.read_text("top_level.txt") or name.replace("-", "_")).split()
        modules |= dict.fromkeys(tops, unknown_hash)
    return modules


def _is_editable(distribution: metadata.Distribution) -> bool:
    try:
        return bool(json.loads(distribution.read_text("direct_url.json") or "")["dir_info"]["editable"])
    except (ValueError, KeyError, TypeError):
        return False


def _module_of(path: str) -> str:
    """Returns `a/b` for `a/b.py`, `a/b.abi3.so` and `a/b/__init__.py`, of which Python imports only one."""
    directory, file = os.path.split(path)
    return os.path.join(directory, file.partition(".")[0]).removesuffix("/__init__")


def unlisted_modules(search_path: Sequence[str], packages: Sequence[Package]) -> dict[str, str]:
    """Returns the directory of each top-level module that belongs to none of the packages, nor to Python."""
    listed = {module.partition("/")[0] for package in packages for module in package.modules}
    listed |= sys.stdlib_module_names
    found: dict[str, str] = {}
    for directory in search_path:
        with suppress(OSError):  # It does not exist, or is an archive.
            for name in os.listdir(directory):
                is_package = name.isidentifier() and os.path.isdir(f"{directory}/{name}")
                if (is_package or name.endswith(_MODULE_ENDINGS)) and _module_of(name) not in listed:
                    found.setdefault(_module_of(name), directory)
    return found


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


def replacements(before: Sequence[Package], after: Sequence[Package], unlisted: Mapping[str, str]) -> Iterator[str]:
    """Yields a clause for each package or `unlisted` module of the image that a new one replaces, or collides with."""
    of_image, current = importable(before), importable(after)
    kept = [package for name, package in sorted(of_image.items()) if current.get(name) == package]
    of_vendor = {name for name, package in of_image.items() if is_vendor_build(package.version)}
    installed = [package for package in after if package not in before]
    # A warning shows only the beginning of a long list, and a vendor's builds matter most.
    for new in sorted(installed, key=lambda package: (package.name not in of_vendor, package.name)):
        added = f"{new.name} {new.version}"
        if (old := of_image.get(new.name)) and old in kept and old.directory != new.directory:
            yield f"{added} has no effect, because Python finds the image's {old.version} first"
        elif old:
            yield f"{added} replaces the image's {old.version}"
        # Distributions of different names may have the same modules, as onnxruntime and onnxruntime-gpu do.
        for other in kept:
            if other.name != new.name and _collide(new, other):
                yield f"{added} replaces modules of the image's {other.name} {other.version}"
        for module in sorted(new.modules.keys() & unlisted.keys()):
            yield f"{added} collides with the image's module {module} in {unlisted[module]}"


def _collide(new: Package, old: Package) -> bool:
    common = new.modules.keys() & old.modules.keys()
    if new.directory != old.directory:  # Even an equal `__init__.py` hides the modules beside the other one.
        return bool(common)
    return any(new.modules[module] != old.modules[module] for module in common)
