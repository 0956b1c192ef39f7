"""Lists and reads the files of inputs, outputs, checkpoints, data sets and project snapshots.

writer.py is the other end. Workers of projects use both modules, so they import nothing of third parties.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import NamedTuple, TypeVar

from depalma.common.files import names, sparse
from depalma.common.files.sparse import FileData

#: A *compact* archive or tree omits holes, and the contents of a file's further hard links. That form is used only
#: for files on which it saves at least this much.
COMPACT_FROM_BYTES = 1024 * 1024
#: Larger holes are omitted in any case, because reading them as zeros could take hours.
_HUGE_HOLES_BYTES = 4 * 1024**3
_TRIES = 3
_SPECIAL_FILES = {
    stat.S_IFIFO: "a named pipe",
    stat.S_IFSOCK: "a socket",
    stat.S_IFCHR: "a device",
    stat.S_IFBLK: "a device",
}
#: A link or a pipe may have taken the place of a file since it was listed. Windows has only the last flag.
_READ_FLAGS = os.O_RDONLY | sum(getattr(os, flag, 0) for flag in ("O_NOFOLLOW", "O_NONBLOCK", "O_BINARY"))

_Result = TypeVar("_Result")


class Found(NamedTuple):
    """Something that a directory contains."""

    name: str  #: its path below that directory
    status: os.stat_result
    path: str  #: where to read it
    link: str = ""  #: the text of a symbolic link
    problem: str = ""  #: why it cannot be transferred

    @property
    def is_directory(self) -> bool:
        """Whether the entry is a directory, and not just a link to one."""
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def is_special(self) -> bool:
        """Whether the entry is a pipe, a socket or a device."""
        return stat.S_IFMT(self.status.st_mode) in _SPECIAL_FILES


class Unreadable(Exception):
    """No consistent contents can be read from a file. The message continues a sentence that begins with its name."""


class Changed(Unreadable):
    """A file was written to while it was read."""

    def __init__(self) -> None:
        super().__init__("changed while it was read; try again when nothing writes to it")


def walk(
    root: str,
    leaves_out: Callable[[str, bool], bool] | None = None,
    enter: Callable[[str], AbstractContextManager[str]] = nullcontext,
    prefix: str = "",
) -> Iterator[Found]:
    """Yields everything below a directory in a fixed order, each directory before its contents. Follows no link.

    `leaves_out(name, is_directory)` is asked before an entry is touched. `enter(path)` gives the path by which a
    directory is read. `prefix` is put before all names. Errors: OSError.
    """

    def below(children: list[tuple[str, bool]], directory: str, above: str) -> Iterator[Found]:
        """Yields the entries for the `children` of a directory, and recurses. `above` is the prefix of their names."""
        for child, is_directory in children:
            if leaves_out is not None and leaves_out(above + child, is_directory):
                continue
            try:
                found = look_at(above + child, f"{directory}/{child}")
            except FileNotFoundError:  # It was removed after its directory was listed.
                continue
            if found.is_directory and not found.problem:
                yield from descend(found)
            else:
                yield found

    def descend(found: Found) -> Iterator[Found]:
        """Yields a directory and its contents; nothing if it has vanished, and a problem if it cannot be entered."""
        with ExitStack() as stack:
            try:
                directory = stack.enter_context(enter(found.path))
                children = _children(directory)
            except (FileNotFoundError, NotADirectoryError):
                return
            except PermissionError:
                yield found._replace(problem="a directory that cannot be entered")
                return
            yield found
            yield from below(children, directory, f"{found.name}/")

    with enter(root) as top:
        yield from below(_children(top), top, prefix)


def _children(directory: str) -> list[tuple[str, bool]]:
    """Returns the sorted names in a directory, each with whether it is a directory itself."""
    # With the dot, this also fails for a directory that may be listed but not entered.
    with os.scandir(f"{directory}/.") as children:
        return sorted((child.name, child.is_dir(follow_symlinks=False)) for child in children)


def look_at(name: str, path: str) -> Found:
    """Returns the entry `name` for what is at `path`, without following a link. Errors: OSError."""
    status = os.lstat(path)
    link = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""
    return Found(name, status, path, link, _SPECIAL_FILES.get(stat.S_IFMT(status.st_mode)) or names.path_problem(name))


def mode_of(status: os.stat_result) -> int:
    """Returns the permission bits that are transferred. Windows calls every file writable by all."""
    return status.st_mode & (0o755 if os.name == "nt" else 0o777)


def shared_inode(status: os.stat_result) -> tuple[int, ...] | None:
    """Returns a key that is equal for all hard links of a file; None if the file has only one name."""
    if status.st_nlink < 2 or not status.st_ino or not stat.S_ISREG(status.st_mode):
        return None
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def read_file(
    path: str,
    read: Callable[[os.stat_result, FileData], _Result],
    *,
    compact: bool,
    within: str = "",
    may_grow: bool = False,
) -> _Result:
    """Returns what `read` makes of a file, and calls it again if the file has changed meanwhile.

    `within`: the real path of a directory that the file must lie in, whatever links were put on its path.
    With `may_grow`, a file that has become longer counts as it was when it was opened.
    Errors: Unreadable, OSError.
    """
    for _ in range(_TRIES):
        with open(path, "rb", buffering=0, opener=_open_to_read) as file:
            fd = file.fileno()
            if within and not os.readlink(f"/proc/self/fd/{fd}").startswith(f"{within}/"):
                raise Unreadable("is not in the scratch directory")
            status = os.fstat(fd)
            if not stat.S_ISREG(status.st_mode):
                raise Changed
            data = FileData(file, sparse.whole(status.st_size))
            hole_bytes = status.st_size - sparse.allocated_bytes(status)
            if hole_bytes >= (COMPACT_FROM_BYTES if compact else _HUGE_HOLES_BYTES):
                data = FileData(file, sparse.extents_of(file, status.st_size))
                _check_fits_its_disk(fd, data.size_bytes)
            try:
                result = read(status, data)
            except Changed:
                continue
            after = os.fstat(fd)
            if _stamp(after) == _stamp(status) or (may_grow and after.st_size > status.st_size):
                return result
    raise Changed


def _open_to_read(path: str, _flags: int) -> int:
    """Opens a file without following a link or blocking on a pipe, either of which may have replaced the file."""
    try:
        return os.open(path, _READ_FLAGS)
    except FileNotFoundError:
        raise Unreadable("was removed while its directory was read") from None


def _check_fits_its_disk(fd: int, size_bytes: int) -> None:
    """Refuses a huge file whose `size_bytes` to be read exceed the size of its whole disk. Errors: Unreadable.

    Such a file has holes that could not be located, or too many to list, and reading them as zeros could take days.
    """
    if size_bytes > _HUGE_HOLES_BYTES:
        disk = os.fstatvfs(fd)
        if 0 < disk.f_blocks * disk.f_frsize < size_bytes:
            raise Unreadable("has more bytes than its whole disk, in holes that cannot be skipped")


def _stamp(status: os.stat_result) -> tuple[int, int]:
    """Returns the values whose change shows that a file was written to."""
    # The time of the last status change would also move when the file merely gains or loses a hard link.
    return status.st_size, status.st_mtime_ns
