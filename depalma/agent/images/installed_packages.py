"""Lists the packages and modules that an image's Python can import."""

from __future__ import annotations

import csv
import json
import os
import pkgutil
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from importlib import metadata
from typing import NamedTuple

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version

#: Many libraries install modules of these names, which nobody imports.
SHIPPED_BY_ACCIDENT = frozenset({"tests", "test", "docs", "examples", "setup", "__init__"})
_MODULE_ENDINGS = (".py", ".pyc", ".so")
#: Programs find the libraries of NVIDIA's packages by importing their directory, which has nothing else.
_SHARED_LIBRARY = re.compile(r"(.+\.so\.\d+)(\.\d+)*")
#: A tree with more directories than this is taken for a package, which at worst gives a needless warning.
_MOST_SEARCHED = 100
#: uv adds this mark to a package of the image that a job names, and leaves the package as it is.
_REQUESTED = ".dist-info/REQUESTED"


class Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    modules: dict[str, str]  #: the hashes of each module's files, by `module_of`
    files: frozenset[str]  #: the absolute paths in its RECORD; empty if it has none
    scripts: frozenset[str]  #: the names of the programs among its entry points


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
    contents = _modules(distribution, name), _files(distribution, directory), _scripts(distribution)
    return Package(name, about["Version"], directory, distribution.requires or [], extras, *contents)


def _files(distribution: metadata.Distribution, directory: str) -> frozenset[str]:
    rows = filter(None, csv.reader((distribution.read_text("RECORD") or "").splitlines()))
    paths = (os.path.split(os.path.join(directory, row[0])) for row in rows if not row[0].endswith(_REQUESTED))
    resolve = cache(os.path.realpath)  # `bin` may be a link, and a package has far fewer directories than files.
    return frozenset(os.path.join(resolve(parent), name) for parent, name in paths)


def _scripts(distribution: metadata.Distribution) -> frozenset[str]:
    try:
        return frozenset(each.name for each in distribution.entry_points if each.group.endswith("_scripts"))
    except (TypeError, ValueError):  # The list is damaged, but the package can still be imported.
        return frozenset()


def _modules(distribution: metadata.Distribution, name: str) -> dict[str, str]:
    unknown_hash = f"unknown in {name}"  # It equals no other package's.
    record = distribution.read_text("RECORD")
    modules: dict[str, str] = {}
    rows = sorted(filter(None, csv.reader((record or "").splitlines())))
    on_path = [each for row in rows if row[0].endswith(".pth") for each in _directories_in(distribution, row[0])]
    for row in rows:
        if len(row) > 1 and is_module_file(row[0]) and "__pycache__/" not in row[0]:
            directory = next((each for each in on_path if row[0].startswith(each)), "")
            module = module_of(row[0].removeprefix(directory))
            modules[module] = modules.get(module, "") + (row[1] or unknown_hash)
    # Debian's packages have no list of their files, and that of an editable package leaves out its modules.
    if record is None or _is_editable(distribution):
        tops = (distribution.read_text("top_level.txt") or name.replace("-", "_")).split()
        modules |= dict.fromkeys(tops, unknown_hash)
    return modules


def _directories_in(distribution: metadata.Distribution, pth_file: str) -> list[str]:
    """Returns the lines of a `.pth` file as directories with a final slash. Those with code match no file's path."""
    try:
        text = distribution.locate_file(pth_file).read_text()
    except (OSError, ValueError):
        return []
    return [f"{os.path.normpath(line.strip())}/" for line in text.splitlines()]


def _is_editable(distribution: metadata.Distribution) -> bool:
    try:
        return bool(json.loads(distribution.read_text("direct_url.json") or "")["dir_info"]["editable"])
    except (ValueError, KeyError, TypeError):
        return False


def is_module_file(path: str) -> bool:
    """Returns whether a file's name is that of a module or of a shared library."""
    return path.endswith(_MODULE_ENDINGS) or _SHARED_LIBRARY.fullmatch(path) is not None


def module_of(path: str) -> str:
    """Returns `a/b` for `a/b.py`, `a/b.abi3.so` and `a/b/__init__.py`, of which Python imports only one."""
    if library := _SHARED_LIBRARY.fullmatch(path):
        return library[1]  # Major versions of a library work side by side.
    directory, file = os.path.split(path)
    return os.path.join(directory, file.partition(".")[0]).removesuffix("/__init__")


def unlisted_modules(search_path: Sequence[str], packages: Sequence[Package]) -> dict[str, str]:
    """Returns the directory of each top-level module that belongs to none of the packages, nor to Python."""
    present: list[tuple[str, str]] = []
    for directory in search_path:
        with suppress(OSError):  # Python cannot import from there either.
            present += [(module, directory) for module in _top_modules(directory)]
    listed = {(module.partition("/")[0], package.directory) for package in packages for module in package.modules}
    # A module that is not in the directory of its package, as that of an editable one, may be in any other.
    listed_anywhere = {module for module, _ in listed.difference(present)} | sys.stdlib_module_names
    found: dict[str, str] = {}
    for module, directory in present:
        if module not in listed_anywhere and (module, directory) not in listed:
            found.setdefault(module, directory)
    return found


def regular_modules(entry: str) -> set[str]:
    """Returns the modules in an entry of `sys.path` that hide later ones. A directory needs `__init__.py` for that."""
    return {module.name for module in pkgutil.iter_modules([entry])}


def _top_modules(entry: str) -> Iterator[str]:
    """Yields the modules in an entry of `sys.path`, which may be a zip archive or a directory within one."""
    if not os.path.isdir(entry):
        yield from regular_modules(entry)
        return
    for name in os.listdir(entry):
        if is_module_file(name) or (name.isidentifier() and _holds_modules(f"{entry}/{name}")):
            yield module_of(name)


def _holds_modules(path: str) -> bool:
    """Returns False for a file, and for a directory of data such as `wandb`, which collides with no package."""
    for searched, (_, directories, files) in enumerate(os.walk(path, followlinks=True)):
        if searched == _MOST_SEARCHED or any(map(is_module_file, files)):
            return True
        directories[:] = [name for name in directories if name.isidentifier() and name != "__pycache__"]
    return False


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
