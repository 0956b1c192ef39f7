"""Lists the packages that an image's Python can import, and says what an installation has done to them."""

from __future__ import annotations

import csv
import glob
import json
import os
import pkgutil
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from importlib import metadata
from itertools import accumulate
from typing import NamedTuple

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name
from packaging.version import InvalidVersion, Version

#: Many libraries install modules of these names, which nobody imports.
SHIPPED_BY_ACCIDENT = frozenset({"tests", "test", "docs", "examples", "setup", "__init__"})
_MODULE_ENDINGS = (".py", ".pyc", ".so")
#: Programs find the libraries of NVIDIA's packages by importing their directory, which has nothing else.
_SHARED_LIBRARY = re.compile(r"\.so(\.\d+)+$")
#: A tree with more directories than this is taken for a package, which at worst gives a needless warning.
_MOST_SEARCHED = 100
_METADATA_ENDINGS = (".dist-info", ".egg-info", ".egg-link")
#: uv adds this mark to a package of the image that a job names, and leaves the package as it is.
_REQUESTED = ".dist-info/REQUESTED"


class Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    modules: dict[str, str]  #: the hashes of each module's files, by `_module_of`
    files: frozenset[str]  #: the absolute paths in its RECORD; empty if it has none
    scripts: frozenset[str]  #: the names of the programs among its entry points


class Replacement(NamedTuple):
    """What a new package has done to a package or a module of the image."""

    clause: str
    explains: Callable[[str], bool]  #: whether the clause accounts for the loss of the image's file at a path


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
        is_module = row[0].endswith(_MODULE_ENDINGS) or _SHARED_LIBRARY.search(row[0])
        if len(row) > 1 and is_module and "__pycache__/" not in row[0]:
            directory = next((each for each in on_path if row[0].startswith(each)), "")
            module = _module_of(row[0].removeprefix(directory))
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


def _module_of(path: str) -> str:
    """Returns `a/b` for `a/b.py`, `a/b.abi3.so` and `a/b/__init__.py`, of which Python imports only one."""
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
        if name.endswith(_MODULE_ENDINGS) or (name.isidentifier() and _holds_modules(f"{entry}/{name}")):
            yield _module_of(name)


def _holds_modules(path: str) -> bool:
    """Returns False for a file, and for a directory of data such as `wandb`, which collides with no package."""
    for searched, (_, directories, files) in enumerate(os.walk(path, followlinks=True)):
        if searched == _MOST_SEARCHED or any(name.endswith(_MODULE_ENDINGS) for name in files):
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


def replacements(
    before: Sequence[Package], after: Sequence[Package], unlisted: Mapping[str, str], search_path: Sequence[str]
) -> Iterator[Replacement]:
    """Yields a clause for each package or `unlisted` module of the image that a new one replaces, or collides with."""
    of_image, current = importable(before), importable(after)
    kept = [package for name, package in sorted(of_image.items()) if current.get(name) == package]
    of_vendor = {name for name, package in of_image.items() if is_vendor_build(package.version)}
    installed = [package for package in after if package not in before]
    # A warning shows only the beginning of a long list, and a vendor's builds matter most.
    for new in sorted(installed, key=lambda package: (package.name not in of_vendor, package.name)):
        added = f"{new.name} {new.version}"
        if (old := of_image.get(new.name)) and old in kept and old.directory != new.directory:
            clause = f"{added} has no effect, because Python finds the image's {old.version} first"
            yield Replacement(clause, lambda _: False)
        elif old:
            copies = [package for package in before if package.name == new.name]
            yield Replacement(f"{added} replaces the image's {old.version}", partial(_is_only_of, copies, kept))
        # Distributions of different names may have the same modules, as onnxruntime and onnxruntime-gpu do.
        for other in kept:
            if other.name != new.name and _collide(new, other):
                clause = f"{added} replaces modules of the image's {other.name} {other.version}"
                yield Replacement(clause, partial(_is_overwritten_module, new, other))
        for module in sorted(new.modules.keys() & unlisted.keys()):
            clause = f"{added} collides with the image's module {module} in {unlisted[module]}"
            yield Replacement(clause, partial(_is_of_module, unlisted[module], module))
        for parts, directory in _copied_parts(new, after, search_path):
            yield Replacement(f"{added} collides with the image's module {parts} in {directory}", lambda _: False)
        for space, hiding in _hidden_namespaces(new, {*(package.directory for package in kept), *unlisted.values()}):
            yield Replacement(f"the image's {hiding} may hide the modules of {added} in {space}", lambda _: False)


def _copied_parts(new: Package, packages: Sequence[Package], search_path: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yields the names of a package's parts of namespaces that have copies without metadata, for each directory."""
    namespaces = _namespaces(new)
    parts = sorted(module for module in new.modules if os.path.dirname(module) in namespaces)

    def is_copied(file: str) -> bool:
        return not any(_has(package, file) for package in packages)

    for directory in search_path:
        if copied := [part for part in parts if any(map(is_copied, _module_files(directory, part)))]:
            others = f" and {len(copied) - 1} more" if len(copied) > 1 else ""
            yield copied[0].replace("/", ".") + others, directory


def _namespaces(package: Package) -> set[str]:
    """Returns the namespaces that a package adds to, such as `google` and `google/cloud`."""
    found = set()
    for module in package.modules:
        for directory in accumulate(module.split("/")[:-1], os.path.join):
            is_importable = os.path.basename(directory).isidentifier() and directory not in SHIPPED_BY_ACCIDENT
            if directory in package.modules or not is_importable:  # An `__init__.py` ends the namespace.
                break
            found.add(directory)
    return found


def _module_files(directory: str, module: str) -> Iterator[str]:
    """Yields the files of a module and of its direct submodules in an entry of `sys.path`, named as in `files`."""
    path = glob.escape(f"{directory}/{module}")
    for file in (*glob.glob(f"{path}.*"), *glob.glob(f"{path}/*")):
        if file.endswith(_MODULE_ENDINGS):
            parent, name = os.path.split(file)
            yield os.path.join(os.path.realpath(parent), name)


def _hidden_namespaces(new: Package, directories: set[str]) -> Iterator[tuple[str, str]]:
    """Yields each namespace of a package with a regular module of its name, which wins anywhere on Python's path."""
    for space in sorted(_namespaces(new)):
        if not os.path.isfile(f"{new.directory}/{space}/__init__.py"):
            files = (f"{each}/{space}{ending}" for each in sorted(directories) for ending in ("/__init__.py", ".py"))
            yield from ((space, file) for file in files if os.path.isfile(file))


def _is_only_of(copies: Sequence[Package], kept: Sequence[Package], path: str) -> bool:
    """Returns whether a file belongs to a replaced package, and to none that stays and would miss it."""
    return any(_has(copy, path) for copy in copies) and not any(path in package.files for package in kept)


def _is_overwritten_module(new: Package, old: Package, path: str) -> bool:
    return path in new.files and path.startswith(f"{old.directory}/") and _has(old, path)


def _has(package: Package, path: str) -> bool:
    """Returns whether a file belongs to a package. Without a RECORD, only its name can tell."""
    top = _top_entry(package.directory, path)
    if top.endswith(_METADATA_ENDINGS):
        return canonicalize_name(os.path.splitext(top)[0].partition("-")[0]) == package.name or path in package.files
    if package.files:
        return path in package.files
    return _module_of(top) in package.modules if top else os.path.basename(path) in package.scripts


def _is_of_module(directory: str, module: str, path: str) -> bool:
    return _module_of(_top_entry(directory, path)) == module


def _top_entry(directory: str, path: str) -> str:
    """Returns the entry of a directory that leads to a path; empty if the path is elsewhere."""
    return path.removeprefix(f"{directory}/").partition("/")[0]


def _collide(new: Package, old: Package) -> bool:
    common = new.modules.keys() & old.modules.keys()
    if new.directory == old.directory:
        return any(new.modules[module] != old.modules[module] for module in common)
    # Even an equal `__init__.py` hides the modules beside the other one, and the parts of a namespace package.
    tops = {module.partition("/")[0] for module in old.modules}
    related = [module for module in new.modules if module.partition("/")[0] in tops]
    return bool(common) or any(module in tops or _is_in(old, module) for module in related)


def _is_in(package: Package, module: str) -> bool:
    """Returns whether a package without a RECORD, of which only the top-level names are known, has a module."""
    path = f"{package.directory}/{module}"
    return not package.files and (os.path.isdir(path) or os.path.isfile(f"{path}.py"))
