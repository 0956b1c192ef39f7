"""Applies layers to each other in memory, and writes the result as a directory of hard links to their files.

Layers are untrusted, and one may hold a symbolic link through which a later entry is written. So symbolic links are
resolved in memory, as if the image were the root. The writer descends only into directories that it has just made, so
nothing can be written outside, whatever the layers hold. One overlay directory for each layer would save making the
links, but the paths of layers would then be looked up on the disk, and a hard link could not lead into a lower layer
(docs/adr/0057).
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from depalma.agent.images.layers import Entry, EntryKind, entries_of
from depalma.common.images.errors import ImageError

_WHITEOUT, _OPAQUE = ".wh.", ".wh..wh..opq"
_MAX_SYMLINKS = 40
#: Linux allows 4096 bytes, of which the agent's directory takes some.
_MAX_PATH_BYTES, _MAX_NAME_BYTES = 3500, 255


class _Leaf(NamedTuple):
    kind: EntryKind
    target: str
    layer: Path


@dataclass(slots=True)
class _Directory:
    mode: int = 0o755
    mtime: int = 0
    children: dict[str, _Directory | _Leaf] = field(default_factory=dict)


class MergedLayers:
    """The file system of an image. All methods may raise ImageError and OSError."""

    def __init__(self) -> None:
        self._root = _Directory()

    def apply(self, layer: Path) -> None:
        """Puts an unpacked layer on top."""
        # Whiteouts hide only what lower layers have, wherever they stand in the archive.
        for entry in entries_of(layer):
            parent, name = _split(entry.path)
            if name.startswith(_WHITEOUT):
                self._white_out(self._directory(parent), name)
            elif (
                entry.kind == "directory"
                and (above := self._directory(parent))
                and isinstance(above.children.get(name), _Leaf)
            ):
                del above.children[name]  # Whiteouts in the new directory must not follow the link that it replaces.
        for entry in entries_of(layer):
            if f"/{_WHITEOUT}" not in f"/{entry.path}":
                self._add(entry, layer)

    def _white_out(self, directory: _Directory | None, name: str) -> None:
        """Applies an OCI whiteout: `.wh.NAME` deletes one entry of lower layers, and the opaque marker all of them."""
        if directory is not None and name == _OPAQUE:
            directory.children.clear()
        elif directory is not None:
            directory.children.pop(name.removeprefix(_WHITEOUT), None)

    def _add(self, entry: Entry, layer: Path) -> None:
        """Puts one entry of a layer into the in-memory file system, over whatever lower layers have at its path."""
        parent, name = _split(entry.path)
        if not name:
            return
        directory = self._directory(parent, creates=True)
        if directory is None:
            raise ImageError(f"a layer has {entry.path[:200]!r} below something that is not a directory")
        if entry.kind == "directory":
            former = directory.children.get(name)
            children = former.children if isinstance(former, _Directory) else {}
            directory.children[name] = _Directory(entry.mode, entry.mtime, children)
        elif entry.kind == "hardlink":
            directory.children[name] = self._linked(entry)
        elif entry.kind == "device":  # Only root can make one. Tasks get the host's /dev.
            directory.children.pop(name, None)
        else:
            if entry.kind == "symlink":
                _check_path(entry.target)
            directory.children[name] = _Leaf(entry.kind, entry.target, layer)

    def _linked(self, entry: Entry) -> _Leaf:
        """Returns the file of the image that a hard link entry points to. Errors: ImageError if there is none."""
        parent, name = _split(entry.target)
        directory = self._directory(parent)
        found = directory.children.get(name) if directory is not None else None
        if not isinstance(found, _Leaf):
            raise ImageError(f"a layer has a hard link to {entry.target[:200]!r}, which is not a file of the image")
        return found

    def _directory(self, path: str, *, creates: bool = False) -> _Directory | None:
        """Returns the directory that a path leads to; None if it leads to something else."""
        trail, pending, symlinks = [self._root], path.split("/")[::-1], 0
        while pending:
            name = pending.pop()
            if name == ".." and len(trail) > 1:
                trail.pop()
            if name in ("", ".", ".."):
                continue
            node = trail[-1].children.get(name)
            if node is None and creates:
                node = trail[-1].children[name] = _Directory()
            if isinstance(node, _Directory):
                trail.append(node)
                continue
            if node is None or node.kind != "symlink" or symlinks == _MAX_SYMLINKS:
                return None
            symlinks += 1
            pending += node.target.split("/")[::-1]
            if node.target.startswith("/"):
                del trail[1:]
        return trail[-1]

    def remove(self, name: str) -> None:
        """Removes an entry of the root directory, if there is one."""
        self._root.children.pop(name, None)

    def write(self, root: Path) -> list[str]:
        """Makes the directory `root`. Returns the paths of all directories in it, such as `/usr/lib`."""
        directories = list(self._walk())
        for path, directory in directories:
            os.mkdir(f"{root}{path}", 0o700)
            for name, node in directory.children.items():
                if isinstance(node, _Leaf):
                    _write_leaf(node, f"{root}{path}/{name}")
        for path, directory in directories:
            os.chmod(f"{root}{path}", directory.mode)
            os.utime(f"{root}{path}", (directory.mtime, directory.mtime))
        return [path for path, _ in directories]

    def _walk(self) -> Iterator[tuple[str, _Directory]]:
        pending = [("", self._root)]
        while pending:
            path, directory = pending.pop()
            _check_path(f"{path}/")  # Links can make it longer than any path in an archive.
            yield path, directory
            pending += [
                (f"{path}/{name}", one) for name, one in directory.children.items() if isinstance(one, _Directory)
            ]


def _write_leaf(leaf: _Leaf, path: str) -> None:
    if leaf.kind == "file":
        os.link(f"{leaf.layer}/{leaf.target}", path)
    elif leaf.kind == "symlink":
        os.symlink(leaf.target, path)
    else:
        os.mkfifo(path)


def _split(path: str) -> tuple[str, str]:
    """Returns the directory and the name of a path. A `..` ends at the root of the image."""
    normal = posixpath.normpath("/" + path.lstrip("/"))
    _check_path(normal)
    return posixpath.split(normal)


def _check_path(path: str) -> None:
    data = os.fsencode(path)
    if not 0 < len(data) <= _MAX_PATH_BYTES or b"\0" in data or max(map(len, data.split(b"/"))) > _MAX_NAME_BYTES:
        raise ImageError(f"a layer has the path {path[:200]!r}, which is too long or not valid")
