"""Names the files of an image that an installation has overwritten or removed, and programs that hide others.

Metadata does not list all files of an image, so the overlay's upper directory, which becomes the layer, is compared
with the image. It runs inside the image.
"""

from __future__ import annotations

import filecmp
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from depalma.agent.images.installed_packages import Package
from depalma.agent.images.package_layer import LEFT_OUT, is_opaque
from depalma.agent.images.replacements import Replacement


class Overlay(NamedTuple):
    """The directories of the filesystem in which packages are installed."""

    lower: str  #: the image
    upper: str  #: what has been written
    root: str = "/"  #: where both are seen together


def programs_on_path() -> dict[str, str]:
    """Returns the file that each name of a program leads to."""
    found: dict[str, str] = {}
    for directory in map(os.path.realpath, filter(os.path.isabs, os.get_exec_path())):
        with suppress(OSError):  # PATH often names directories that do not exist.
            for name in os.listdir(directory):
                path = os.path.join(directory, name)
                if name not in found and os.path.isfile(path) and os.access(path, os.X_OK):
                    found[name] = path
    return found


def covered_files(
    overlay: Overlay,
    programs: Mapping[str, str],
    before: Sequence[Package],
    after: Sequence[Package],
    replaced: Sequence[Replacement],
) -> Iterator[str]:
    """Yields a clause for each covered file that `replaced` does not account for. `programs` are the image's."""
    added = [package for package in after if package not in before]
    writers = {path: f"{package.name} {package.version}" for package in added for path in package.files}

    def writer_of(path: str) -> str:
        return writers.get(path, "the installation")

    def is_unexplained(path: str) -> bool:
        # uv also rewrites the list of files of a package that it only marks as requested.
        return not path.endswith(".dist-info/RECORD") and not any(each.explains(path) for each in replaced)

    on_path = programs_on_path()
    for name, new in sorted(on_path.items()):
        old = programs.get(name, new)
        if old != new and os.path.exists(old) and is_unexplained(old) and not _have_equal_contents(old, new):
            yield f"{writer_of(new)} hides the image's {old} on PATH"
    for new in sorted(path for package in added for path in _programs_of(package)):
        old = on_path.get(os.path.basename(new), new)
        if old not in writers and not _have_equal_contents(old, new):
            yield f"the image's {old} hides the program of {writer_of(new)} on PATH"
    changed = (os.path.join(overlay.root, path) for path in _changed_below(overlay, "", is_hidden=False))
    # A warning shows only the beginning of a long list, and programs matter most.
    for path in sorted(filter(is_unexplained, changed), key=lambda path: (path not in programs.values(), path)):
        yield f"{writer_of(path)} {'overwrites' if os.path.lexists(path) else 'removes'} the image's {path}"


def _programs_of(package: Package) -> list[str]:
    """Returns the programs that a package means to be on PATH, and not those in a `bin` among its modules."""
    modules = f"{os.path.realpath(package.directory)}/"
    outside = (path for path in package.files if not path.startswith(modules))
    return [path for path in outside if os.path.isfile(path) and os.access(path, os.X_OK)]


def _changed_below(overlay: Overlay, directory: str, is_hidden: bool) -> Iterator[str]:
    """Yields the image's files in a directory that are gone or differ, relative to the root.

    `is_hidden` says that the directory, or one above it, was removed, so that it has only what was written again.
    """
    lower, upper = os.path.join(overlay.lower, directory), os.path.join(overlay.upper, directory)
    try:
        written = set(os.listdir(upper)) if _is_directory(upper.rstrip("/")) else None
        is_hidden = is_hidden or written is None or is_opaque(upper)
        names = set(os.listdir(lower))
    except PermissionError:  # A task cannot read it either.
        return
    for name in names - {"__pycache__"}:
        path, is_written = os.path.join(directory, name), name in (written or ())
        if path in LEFT_OUT or not (is_hidden or is_written):
            continue
        if _is_directory(f"{lower}/{name}"):
            yield from _changed_below(overlay, path, is_hidden)
        elif not (is_written and _are_equal(f"{lower}/{name}", f"{upper}/{name}")):
            yield path


def _is_directory(path: str) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _are_equal(old: str, new: str) -> bool:
    """Compares two entries without following links, whose targets would be looked up in the changed root."""
    old_mode, new_mode = os.lstat(old).st_mode, os.lstat(new).st_mode
    if stat.S_ISLNK(old_mode) and stat.S_ISLNK(new_mode):
        return os.readlink(old) == os.readlink(new)
    return stat.S_ISREG(old_mode) and stat.S_ISREG(new_mode) and _have_equal_contents(old, new)


def _have_equal_contents(old: str, new: str) -> bool:
    try:
        return filecmp.cmp(old, new, shallow=False)
    except PermissionError:
        return False
