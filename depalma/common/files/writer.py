"""Creates the files of archives, of trees and of copies, by the rules in docs/files.md.

Nothing is ever written outside of the directory, whatever names it is given: each name is checked, and symbolic links
are made only after all files and directories, so no path leads through one. walker.py is the other end.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
import time
from collections.abc import Iterable
from typing import IO, NamedTuple

from depalma.common.files import links, names, sparse, walker
from depalma.common.files.sparse import Extents, FileData
from depalma.common.files.walker import Found

_WRITE_BITS = 0o222
#: Windows takes these for separators or drives, and drops dots and spaces from the end of a name.
_NOT_ON_WINDOWS = re.compile(r"[\\:]|(^|/)[. ]+(/|$)")
#: The errors of `link` on a file system that has no hard links, or allows no more of them.
_NO_HARD_LINK = (errno.EPERM, errno.EMLINK, errno.ENOTSUP, errno.ENOSYS, errno.EINVAL)


class BadEntry(Exception):
    """An entry would lie outside of the directory, or contradicts another."""

    def __init__(self, name: str, problem: str = "the same path twice, or two that this file system confuses") -> None:
        super().__init__(f"{name[:200]!r}: {problem}")


class Attributes(NamedTuple):
    """What an entry has besides its name and its contents."""

    mode: int = 0o755
    modified_ns: int | None = None  #: None if no time was stored


class DirectoryWriter:
    """Fills a directory that nobody else writes to. Add entries in any order, then call `finish`.

    `resumes`: the directory may hold some of the same entries already. Errors of all methods: BadEntry, OSError.
    """

    def __init__(self, root: str | os.PathLike[str], *, read_only: bool = False, resumes: bool = False) -> None:
        self._root = os.fspath(root)
        self._mode_mask = 0o777 & ~_WRITE_BITS if read_only else 0o777
        self._resumes = resumes
        # Entries without a time all get the same one. It is in the past, so that an immediate change shows.
        self._default_ns = time.time_ns() - 10**9
        self._directories: dict[str, Attributes] = {}
        # What is left for `finish`: files that arrive in parts (with their sizes), hard links, and symbolic links.
        self._unfinished: list[tuple[str, Attributes, int]] = []
        self._hard_links: list[tuple[str, str]] = []
        self._links: list[tuple[str, str, int | None]] = []

    def add_directory(self, name: str, attributes: Attributes) -> None:
        """Makes a directory. Those that are only implied by other names need not be added."""
        if name not in self._directories:
            path = self._prepare(name)
            try:
                os.mkdir(path, 0o700)
            except FileExistsError:
                if not self._resumes or not stat.S_ISDIR(os.lstat(path).st_mode):
                    raise BadEntry(name) from None
        self._directories[name] = attributes

    def add_file(self, name: str, attributes: Attributes, extents: Extents, pieces: Iterable[bytes]) -> None:
        """Makes a file from the bytes of its extents. Blocks of zeros become holes too."""
        with self._create(name) as file:
            data = FileData(file, extents)
            for piece in pieces:
                data.write(piece)
            if file.tell() < sparse.end_of(extents):
                file.truncate(sparse.end_of(extents))
        self._set(file.name, attributes, stat.S_IRUSR)

    def begin_file(self, name: str, attributes: Attributes, extents: Extents) -> None:
        """Creates a file for `write_part` to fill. When resuming, the bytes of the interrupted transfer are kept."""
        path = self._prepare(name)
        if self._resumes and _is_file(path):
            _set_mode(path, 0o600)
        else:
            self._create(name).close()
        self._unfinished.append((name, attributes, sparse.end_of(extents)))

    def write_part(self, name: str, extents: Extents, position: int, data: bytes) -> None:
        """Writes bytes into a file from `begin_file`. `position` counts the bytes of the extents, without holes."""
        with open(self._path_of(name), "r+b") as file:
            # After a crash, the file may have other bytes where zeros belong.
            before = FileData(file, extents, position).read(len(data))
            if before != data:
                FileData(file, extents, position).write(data, makes_holes=before == bytes(len(before)))

    def share_file(self, name: str, attributes: Attributes, size_bytes: int, original: str) -> bool:
        """Hard-links `name` to the file `original` elsewhere, if that has the same size, mode and time.

        Returns whether it did. The caller must know that the contents are equal.
        """
        try:
            status = os.lstat(original)
            mode = stat.S_IFREG | (attributes.mode | stat.S_IRUSR) & self._mode_mask
            has_the_time = attributes.modified_ns in (None, status.st_mtime_ns)
            if (status.st_mode, status.st_size) != (mode, size_bytes) or not has_the_time:
                return False
            os.link(original, self._prepare(name))
        except OSError:  # The original is gone, or the file system has no hard links.
            return False
        return True

    def add_hard_link(self, name: str, original: str) -> None:
        """Notes a hard link to the file `original` of this directory. `finish` creates it."""
        self._vacate(name)
        self._hard_links.append((name, original))

    def add_link(self, name: str, text: str, modified_ns: int | None = None) -> None:
        """Notes a symbolic link, which `finish` creates. The caller has to check where the link leads."""
        self._vacate(name)
        self._links.append((name, text, modified_ns))

    def add_copies(self, originals: Iterable[Found], added_mode: int = 0) -> None:
        """Adds copies of what the walker has found, with the permission bits `added_mode` besides their own."""
        first_names: dict[tuple[int, ...], str] = {}
        for found in originals:
            attributes = Attributes(found.status.st_mode | added_mode, found.status.st_mtime_ns)
            inode = walker.shared_inode(found.status)
            if found.problem:
                raise OSError(f"{found.name!r} cannot be copied: {found.problem}")
            if found.is_directory:
                self.add_directory(found.name, attributes)
            elif found.link:
                self.add_link(found.name, found.link, attributes.modified_ns)
            elif inode and first_names.setdefault(inode, found.name) != found.name:
                self.add_hard_link(found.name, first_names[inode])
            else:
                with open(found.path, "rb", buffering=0) as file:
                    size_bytes = found.status.st_size
                    has_holes = sparse.allocated_bytes(found.status) < size_bytes
                    extents = sparse.extents_of(file, size_bytes) if has_holes else sparse.whole(size_bytes)
                    self.add_file(found.name, attributes, extents, FileData(file, extents).pieces())

    def finish(self) -> None:
        """Makes the links, and sets the modes and times that further writing would have disturbed."""
        for name, attributes, size_bytes in self._unfinished:
            os.truncate(path := self._path_of(name), size_bytes)
            self._set(path, attributes, stat.S_IRUSR)
        try:
            for name, original in self._hard_links:
                self._make_hard_link(name, original)
            for name, text, modified_ns in self._links:
                links.create(self._root, name, text)
                if os.utime in os.supports_follow_symlinks:
                    with contextlib.suppress(OSError):  # Many network file systems cannot set the time of a link.
                        os.utime(self._path_of(name), ns=self._times(modified_ns), follow_symlinks=False)
        except FileExistsError:
            raise BadEntry(name) from None
        for name, attributes in self._directories.items():
            self._set(self._path_of(name), attributes, stat.S_IRWXU)  # Its owner has to move and remove it later.

    def _make_hard_link(self, name: str, original: str) -> None:
        """Creates a hard link to a file of this directory, or a copy if the file system refuses the link."""
        source, parent = self._path_of(original), original.rpartition("/")[0]
        # A parent that this writer has not made could be a symbolic link that leads out of the directory.
        if (parent and parent not in self._directories) or not _is_file(source):
            raise BadEntry(name, "a hard link to something that is not a file of the directory")
        try:
            os.link(source, self._path_of(name))
        except OSError as error:
            if error.errno not in _NO_HARD_LINK:
                raise
            self.add_copies([walker.look_at(name, source)])

    def _path_of(self, name: str) -> str:
        """Returns the full path of an entry. Errors: BadEntry if the name is not a safe relative path."""
        if problem := names.path_problem(name):
            raise BadEntry(name, problem)
        if os.name == "nt" and _NOT_ON_WINDOWS.search(name):
            raise BadEntry(name, "a name that Windows does not allow")
        return f"{self._root}/{name}"

    def _prepare(self, name: str) -> str:
        """Returns the path of an entry, after making sure that only real directories lead to it."""
        path, parent = self._path_of(name), name.rpartition("/")[0]
        if parent and parent not in self._directories:
            self.add_directory(parent, Attributes())
        return path

    def _vacate(self, name: str) -> str:
        """Returns an entry's path, after making its parents and, when resuming, removing any earlier file there."""
        path = self._prepare(name)
        if self._resumes:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(path)
        return path

    def _create(self, name: str) -> IO[bytes]:
        """Opens a new file that only its owner can read. Errors: BadEntry if the path is taken."""
        try:
            return open(self._vacate(name), "xb", opener=_open_private)
        except FileExistsError:
            raise BadEntry(name) from None

    def _set(self, path: str, attributes: Attributes, owner_bits: int) -> None:
        """Sets the time and the mode of an entry. Its owner gets `owner_bits` besides the stored mode."""
        with contextlib.suppress(PermissionError):  # On some mounts, all files belong to another account.
            os.utime(path, ns=self._times(attributes.modified_ns))
        _set_mode(path, (attributes.mode | owner_bits) & self._mode_mask)

    def _times(self, modified_ns: int | None) -> tuple[int, int]:
        """Returns the access time and the modification time to give an entry."""
        # The time of access is recent, or programs that clean temporary directories would take the file for unused.
        return self._default_ns, self._default_ns if modified_ns is None else modified_ns


def copy_project(tree: str, entries: Iterable[Found], target: str) -> None:
    """Copies entries of the unpacked project snapshot `tree` into `target`, which is made if need be.

    Errors: OSError.
    """
    writer = DirectoryWriter(target, resumes=os.path.isdir(target))
    os.makedirs(target, exist_ok=True)
    # The host holds a tree read-only unless that is marked as a snapshot. Its copy has to be writable.
    added_mode = stat.S_IWUSR & ~os.stat(tree).st_mode
    try:
        writer.add_copies(entries, added_mode)
        writer.finish()
    except BadEntry as error:
        raise OSError(f"the snapshot cannot be copied: {error}") from error


def _open_private(path: str, flags: int) -> int:
    """Serves as the `opener` of `open`, so that a new file is created with mode 0600."""
    return os.open(path, flags, 0o600)


def _is_file(path: str) -> bool:
    return not os.path.islink(path) and os.path.isfile(path)


def _set_mode(path: str, mode: int) -> None:
    with contextlib.suppress(PermissionError):  # Some file systems, such as FAT, have no modes.
        os.chmod(path, mode)
