"""Finds paths on which a system call may hang for ever: those on file systems that depend on a server.

The monitor asks here before it touches a path that a user names. The path itself is not touched: the kernel's table of
mounts says where such file systems begin, and the path is followed name by name, never onto one of them. A path that
may hang is left to a process of its own (`fork_exec.py`). Standard library only.
"""

from __future__ import annotations

import errno
import os
import select
import stat
import struct
import time
from _thread import allocate_lock

#: File systems that need no server. All others may hang, also those that are mounted on access (autofs) and those that
#: lead elsewhere (the links in /proc).
_LOCAL = frozenset(
    [
        "bcachefs", "btrfs", "cgroup", "cgroup2", "devpts", "devtmpfs", "erofs", "exfat", "ext2", "ext3", "ext4",
        "f2fs", "hugetlbfs", "iso9660", "jfs", "mqueue", "ntfs3", "overlay", "ramfs", "reiserfs", "rootfs",
        "securityfs", "squashfs", "sysfs", "tmpfs", "udf", "vfat", "xfs", "zfs",
    ]
)  # fmt: skip
#: How long a result is reused: a link on the path may change.
_KNOWN_FOR_S = 2.0
_KNOWN = 1000
_LINKS = 40  #: the kernel follows no more either
_INTERPRETERS = 5
_HEAD_BYTES = 4096
_PT_INTERP = 3


class MayHang(Exception):
    """A system call on the path may hang for ever."""


class Mounts:
    """The mounts of this process."""

    def __init__(self) -> None:
        self._foreign: frozenset[str] = frozenset(["/"])
        self._known: dict[tuple[str, bool], tuple[bool, float]] = {}
        self._careful = True
        self._poller: select.poll | None = None
        try:
            self._fd = os.open("/proc/self/mountinfo", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            return  # then every path may hang
        self._poller = select.poll()
        self._poller.register(self._fd, select.POLLPRI)
        self._read()

    def trust(self) -> None:
        """Turns the checks off, in a forked child whose hanging does not block the monitor."""
        self._careful = False

    def check(self, path: str) -> None:
        """Raises MayHang if a system call on the path may hang. A relative path always counts as such."""
        if self._careful and self._hangs(path, program=False):
            raise MayHang(path)

    def check_program(self, path: str) -> None:
        """Raises MayHang if the program, or an interpreter that the kernel loads for it, is on a file system that may
        hang.
        """
        if self._careful and self._hangs(path, program=True):
            raise MayHang(path)

    def begins_at(self, path: str) -> bool:
        """Returns whether a file system that may hang is mounted exactly there; links are not followed."""
        self._renew()
        return path in self._foreign

    def _hangs(self, path: str, *, program: bool) -> bool:
        """Returns whether using a path, or executing it as a `program`, may hang. Results are cached for a moment."""
        self._renew()
        now = time.monotonic()
        known = self._known.get((path, program))
        if known is not None and now < known[1]:
            return known[0]
        if len(self._known) >= _KNOWN:
            self._known.clear()
        found = self._loads_from_afar(path, 0) if program else self._leads_away(path)
        self._known[path, program] = found, now + _KNOWN_FOR_S
        return found

    def _renew(self) -> None:
        """Reads the table again if the kernel signals that it has changed."""
        if self._poller is not None and self._poller.poll(0):
            self._read()

    def _read(self) -> None:
        """Reads the table of mounts, notes the mount points that may hang, and clears the cached results."""
        self._known.clear()
        data, at = b"", 0
        while part := os.pread(self._fd, 1 << 20, at):
            data, at = data + part, at + len(part)
        # A mount that is hidden under another one counts too. That costs a needless fork, but is safe.
        self._foreign = _foreign_mounts(data)

    def _leads_away(self, path: str) -> bool:
        """Returns whether a path leads onto a file system that may hang.

        Links are resolved by hand, name by name, so that no system call touches such a file system.
        """
        here, links = "/", 0
        if not path.startswith("/") or here in self._foreign:
            return True
        pending = path.split("/")[::-1]
        while pending:
            name = pending.pop()
            if name in ("", "."):
                continue
            if name == "..":
                here = os.path.dirname(here)
                continue
            below = f"{here.rstrip('/')}/{name}"
            if below in self._foreign:
                return True
            try:
                target = os.readlink(below)
            except OSError as error:
                if error.errno == errno.EINVAL:  # no link
                    here = below
                    continue
                return False  # it does not exist, or is not accessible: a call fails at once
            except ValueError:  # a zero byte
                return False
            links += 1
            if links > _LINKS:
                return False
            if target.startswith("/"):
                here = "/"
            pending += target.split("/")[::-1]
        return False

    def _loads_from_afar(self, path: str, depth: int) -> bool:
        """Returns whether loading a program may hang. It is assumed for files that cannot be read, that are no
        programs, and that another process holds by a lease."""
        if self._leads_away(path) or depth > _INTERPRETERS:
            return True
        try:
            if not stat.S_ISREG(os.stat(path).st_mode):
                return False  # a call fails at once
            fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        except (OSError, ValueError):
            return True
        try:
            interpreter = _interpreter(fd)
        except (OSError, ValueError, IndexError, struct.error):
            return True
        finally:
            os.close(fd)
        return interpreter != "" and self._loads_from_afar(interpreter, depth + 1)


_shared: Mounts | None = None
_lock = allocate_lock()


def begins_at(path: str) -> bool:
    """Returns whether a file system that may hang is mounted exactly there; links are not followed. Thread-safe."""
    global _shared
    with _lock:
        if _shared is None:
            _shared = Mounts()
        return _shared.begins_at(path)


def is_local(real_path: str, mountinfo: bytes) -> bool:
    """Returns whether a path without links needs no server, by the table of mounts of any process."""
    foreign = _foreign_mounts(mountinfo)
    return bool(mountinfo) and not any(f"{real_path}/".startswith(f"{top.rstrip('/')}/") for top in foreign)


def _foreign_mounts(mountinfo: bytes) -> frozenset[str]:
    """Returns the mount points in a `mountinfo` text whose file system may hang."""
    foreign = set()
    for line in mountinfo.split(b"\n")[:-1]:
        words = line.split(b" ")
        if os.fsdecode(words[words.index(b"-") + 1]) not in _LOCAL:
            foreign.add(os.fsdecode(_unescaped(words[4])))
    return frozenset(foreign)


def _interpreter(fd: int) -> str:
    """Returns the interpreter that the kernel loads for a program; empty if none. Errors: those of damaged files."""
    head = os.pread(fd, _HEAD_BYTES, 0)
    if head[:2] == b"#!":
        return os.fsdecode(head[2:].split(b"\n", 1)[0].split()[0]) if head[2:].split(b"\n", 1)[0].split() else ""
    if head[:4] != b"\x7fELF":
        raise ValueError("neither a script nor a program of this system")
    wide, order = head[4] == 2, "<" if head[5] == 1 else ">"
    if wide:
        (begin,) = struct.unpack_from(f"{order}Q", head, 32)
        size, count = struct.unpack_from(f"{order}HH", head, 54)
    else:
        (begin,) = struct.unpack_from(f"{order}I", head, 28)
        size, count = struct.unpack_from(f"{order}HH", head, 42)
    table = os.pread(fd, size * count, begin)
    for at in range(0, size * count, size):
        if struct.unpack_from(f"{order}I", table, at)[0] == _PT_INTERP:
            where = struct.unpack_from(f"{order}Q16xQ" if wide else f"{order}I8xI", table, at + (8 if wide else 4))
            return os.fsdecode(os.pread(fd, min(where[1], _HEAD_BYTES), where[0]).rstrip(b"\0"))
    return ""


def _unescaped(path: bytes) -> bytes:
    """Decodes the octal escapes that `mountinfo` uses in paths, as for a space."""
    first, *rest = path.split(b"\\")
    return first + b"".join(bytes([int(part[:3], 8)]) + part[3:] for part in rest)
