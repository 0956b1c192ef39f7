"""Says what an installation has done to the packages and modules of an image."""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate
from typing import NamedTuple

from packaging.utils import canonicalize_name

from depalma.agent.images.installed_packages import (
    SHIPPED_BY_ACCIDENT,
    Package,
    importable,
    is_module_file,
    is_vendor_build,
    module_of,
)

_METADATA_ENDINGS = (".dist-info", ".egg-info", ".egg-link")


class Replacement(NamedTuple):
    """What a new package has done to a package or a module of the image."""

    clause: str
    explains: Callable[[str], bool]  #: whether the clause accounts for the loss of the image's file at a path


def replacements(
    before: Sequence[Package], after: Sequence[Package], unlisted: Mapping[str, str], search_path: Sequence[str]
) -> Iterator[Replacement]:
    """Yields a clause for each package or `unlisted` module of the image that a new one replaces, or collides with."""
    of_image, current = importable(before), importable(after)
    kept = [package for name, package in sorted(of_image.items()) if current.get(name) == package]
    of_vendor = {name for name, package in of_image.items() if is_vendor_build(package.version)}
    names_of = {package.name: _with_directories(package.modules) for package in kept}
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
        tops = {module.partition("/")[0] for module in new.modules}
        for other in kept:
            names = names_of[other.name]
            if other.name != new.name and not tops.isdisjoint(names) and _collide(new, other, names):
                theirs = f"modules of the image's {other.name} {other.version}"
                if _is_found_first(other, new, search_path):
                    clause = f"{added} collides with {theirs}, and either may hide the other"
                else:
                    clause = f"{added} replaces {theirs}"
                yield Replacement(clause, partial(_is_overwritten_module, new, other))
        for module in sorted(new.modules.keys() & unlisted.keys()):
            clause = f"{added} collides with the image's module {module} in {unlisted[module]}"
            yield Replacement(clause, partial(_is_of_module, unlisted[module], module))
        for parts, directory in _copied_parts(new, after, search_path):
            yield Replacement(f"{added} collides with the image's module {parts} in {directory}", lambda _: False)
        for space, hiding in _hidden_namespaces(new, search_path):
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
        for directory in _directories_above(module):
            is_importable = os.path.basename(directory).isidentifier() and directory not in SHIPPED_BY_ACCIDENT
            if directory in package.modules or not is_importable:  # An `__init__.py` ends the namespace.
                break
            found.add(directory)
    return found


def _directories_above(module: str) -> Iterator[str]:
    """Yields `a` and `a/b` for `a/b/c`."""
    return accumulate(module.split("/")[:-1], os.path.join)


def _files_named(path: str) -> list[str]:
    """Returns the files from which Python could import a path without an ending, such as `a/b.py` for `a/b`."""
    return sorted(filter(is_module_file, glob.glob(glob.escape(path)) + glob.glob(f"{glob.escape(path)}.*")))


def _module_files(directory: str, module: str) -> Iterator[str]:
    """Yields the files of a module and of all its submodules in an entry of `sys.path`, named as in `files`."""
    for file in _files_named(f"{directory}/{module}"):
        parent, name = os.path.split(file)
        yield os.path.join(os.path.realpath(parent), name)
    for parent, directories, names in os.walk(os.path.realpath(f"{directory}/{module}")):
        directories[:] = [name for name in directories if name.isidentifier() and name != "__pycache__"]
        yield from (os.path.join(parent, name) for name in names if is_module_file(name))


def _hidden_namespaces(new: Package, search_path: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yields each namespace of a package with a regular module of its name, which wins anywhere on Python's path."""
    for space in sorted(_namespaces(new)):
        # If its modules have joined a regular package, only an earlier one can hide them.
        has_joined = os.path.isfile(f"{new.directory}/{space}/__init__.py")
        for directory in search_path[: search_path.index(new.directory)] if has_joined else search_path:
            files = _files_named(f"{directory}/{space}/__init__") or _files_named(f"{directory}/{space}")
            yield from ((space, file) for file in files[:1])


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
    return module_of(top) in package.modules if top else os.path.basename(path) in package.scripts


def _is_of_module(directory: str, module: str, path: str) -> bool:
    return module_of(_top_entry(directory, path)) == module


def _top_entry(directory: str, path: str) -> str:
    """Returns the entry of a directory that leads to a path; empty if the path is elsewhere."""
    return path.removeprefix(f"{directory}/").partition("/")[0]


def _collide(new: Package, old: Package, names: set[str]) -> bool:
    """Returns whether two packages compete for a module. `names` has those of the old one, and their directories."""
    is_beside = new.directory == old.directory
    if any(not is_beside or new.modules[each] != old.modules[each] for each in new.modules.keys() & old.modules.keys()):
        return True
    # Even an equal `__init__.py` hides the modules beside the other one, and the parts of a namespace package.
    related = [module for module in new.modules if module.partition("/")[0] in names]
    if not is_beside:
        return any(module in names or _is_in(old, module) for module in related)
    # In one directory the packages merge, except where a file has the name of a directory.
    shared = (name for name in _with_directories(related) if name in names or _is_in(old, name))
    return any(_is_file_and_directory(f"{new.directory}/{name}") for name in shared)


def _is_found_first(old: Package, new: Package, search_path: Sequence[str]) -> bool:
    """Returns whether Python may prefer the old one of two colliding packages: by its place, or as a directory."""
    if old.directory != new.directory:
        return search_path.index(old.directory) < search_path.index(new.directory)
    directory = os.path.realpath(new.directory)
    markers = (f"{directory}/{module}/__init__.py" for module in new.modules)
    return any(marker not in new.files and os.path.isfile(marker) for marker in markers)


def _with_directories(modules: Iterable[str]) -> set[str]:
    return {name for module in modules for name in (module, *_directories_above(module))}


def _is_file_and_directory(path: str) -> bool:
    return os.path.isdir(path) and bool(_files_named(path))


def _is_in(package: Package, module: str) -> bool:
    """Returns whether a package without a RECORD, of which only the top-level names are known, has a module."""
    path = f"{package.directory}/{module}"
    return not package.files and (os.path.isdir(path) or os.path.isfile(f"{path}.py"))
