"""Gives a process a view of the machine of its own, by Linux namespaces: other mounts, and no other processes.

Standard library only. The root helper contains this file (`run_as.py`), so it also runs on a system's older Python.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import stat
import struct
from collections.abc import Iterator

#: What a path is in a view; the longest path that matches counts.
HIDDEN = "hidden"
FRESH = "fresh"  #: a new, empty directory
READ = "read"
OWN = "own"  #: the agent's, and given to the user
SHARED = "shared"  #: as it is outside
#: In the environment of a user's monitor: where the `FRESH` directories of her sandbox are on the disk.
FRESH_DIRECTORY = "DEPALMA_SANDBOX_FRESH"

NEW_USERS, NEW_PROCESSES, _NEW_MOUNTS, _NEW_IPC = 0x10000000, 0x20000000, 0x20000, 0x8000000
_READ_ONLY, _NO_SUID, _NO_DEVICES, _NO_EXEC, _REMOUNT, _BIND = 1, 2, 4, 8, 32, 0x1000
_RECURSIVE, _SLAVE = 0x4000, 0x80000
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442  # the same on all architectures
_AT_CWD, _AT_EMPTY_PATH, _TREE_CLONE, _MOVE_FROM_EMPTY_PATH, _ATTR_IDMAP = -100, 0x1000, 1, 4, 0x100000
_DETACH = 2
_PR_SET_SECUREBITS, _NO_ROOT_FOR_EVER = 28, 3
_PR_CAP_AMBIENT, _AMBIENT_RAISE, _CAP_SETFCAP = 47, 2, 31
_CAPABILITIES_VERSION, _INHERITABLE = 0x20080522, 2  # See capset(2).
_LIBC = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | bytes | None, about: str = "") -> int:
    """Calls a function of the C library. Errors: OSError."""
    result: int = getattr(_LIBC, function)(*(ctypes.c_long(one) if isinstance(one, int) else one for one in arguments))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), about or function)
    return result


def map_ids(process: str, uids: tuple[int, int], gids: tuple[int, int]) -> None:
    """Gives the new user namespace of a process one user and one group, each as (inside, outside). Errors: OSError."""
    for name, text in (("setgroups", b"deny"), ("uid_map", b"%d %d 1" % uids), ("gid_map", b"%d %d 1" % gids)):
        with open(f"/proc/{process}/{name}", "wb", buffering=0) as file:
            file.write(text)


def enter_view(view: dict[str, str], id_map: int = -1, fresh: str = "") -> None:
    """Changes what the calling process sees, which is the first one of a new process namespace. Errors: OSError.

    `id_map`: a user namespace, by which the files below `OWN` and `READ` paths appear as another account's.
    `fresh`: a new directory that holds the `FRESH` ones. Without it, and below /dev, they are in memory.
    """
    call("unshare", _NEW_MOUNTS | _NEW_IPC)
    _mount("", "/", "", _RECURSIVE | _SLAVE)  # what is mounted outside later (autofs) appears here, but not the reverse
    _mount("proc", "/proc", "proc", _NO_SUID | _NO_DEVICES | _NO_EXEC)
    _mount("devpts", "/dev/pts", "devpts", _NO_SUID | _NO_EXEC, "newinstance,ptmxmode=666,mode=600")
    # The paths to show are opened first, because the mounts below may cover them.
    sources = {path: os.open(path, os.O_PATH) for path, access in view.items() if access not in (HIDDEN, FRESH)}
    are_directories = {path: os.path.isdir(path) for path in view}

    def make_mount_points(below: str, top: str = "") -> None:
        for path in (path for path in view if path.startswith(f"{below}/")):
            _make_mount_point(top + path, is_directory=are_directories[path])

    covers = []
    umask = os.umask(0o022)
    for path, access in view.items():
        if access == FRESH and fresh and not path.startswith("/dev/"):
            os.makedirs(fresh + path, exist_ok=True)
            make_mount_points(path, fresh)  # Later the mount may be idmapped, which lets only the user make files.
            sources[path] = os.open(fresh + path, os.O_PATH)
    for path, access in sorted(view.items()):
        if path in sources:
            show(sources[path], os.path.realpath(path), OWN if access == FRESH else access, id_map)
        elif access == FRESH:
            mount_memory(path)
            make_mount_points(path)  # so that what is hidden there cannot be written either
        elif os.path.isdir(path):
            _mount("tmpfs", path, "tmpfs", _NO_SUID | _NO_DEVICES, "mode=755")
            covers.append(path)
        elif os.path.exists(path):
            _mount(os.devnull, path, "", _BIND)
    for path in covers:
        make_read_only(path)  # Otherwise a task could write there, and silently lose the files.
    os.umask(umask)


def _make_mount_point(path: str, *, is_directory: bool) -> None:
    if is_directory:
        os.makedirs(path, exist_ok=True)
    elif not os.path.exists(path):
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.mknod(path)


def mount_memory(path: str) -> None:
    """Covers a directory with an empty one in memory, which ends with the mount namespace. Errors: OSError."""
    _mount("tmpfs", path, "tmpfs", _NO_SUID | _NO_DEVICES, "mode=1777")


def unshare_mounts() -> None:
    """Gives the calling process mounts of its own, in a user namespace in which it has its own ids. Errors: OSError."""
    uid, gid = os.getuid(), os.getgid()
    call("unshare", NEW_USERS | _NEW_MOUNTS)
    map_ids("self", (uid, uid), (gid, gid))
    _mount("", "/", "", _RECURSIVE | _SLAVE)


def join_mounts(pid: int) -> None:
    """Enters the namespaces that another process has made with `unshare_mounts`. Errors: OSError."""
    with open(f"/proc/{pid}/ns/user", "rb") as users, open(f"/proc/{pid}/ns/mnt", "rb") as mounts:
        call("setns", users.fileno(), NEW_USERS)
        call("setns", mounts.fileno(), _NEW_MOUNTS)


@contextlib.contextmanager
def overlay_as_root(lower: str, changes: str, upper: str, former_root: str) -> Iterator[None]:
    """Makes a writable overlay of `lower` the root. What is written goes to `changes/upper`. Errors: OSError.

    Within the block, `show` can still mount what was opened before. The links of `lower` cannot lead out by then.
    """
    os.chdir(changes)
    for name in (upper, "work", "merged"):
        os.mkdir(name, 0o755)
    os.symlink(lower, "lower")  # The options cannot have a path with a comma or a colon.
    # Without `volatile`, the end of each task would wait until the whole disk is synced.
    _mount("overlay", "merged", "overlay", 0, f"lowerdir=lower,upperdir={upper},workdir=work,userxattr,volatile")
    os.makedirs(f"merged{former_root}")
    call("pivot_root", b"merged", os.fsencode(f"merged{former_root}"))
    os.chdir("/")
    os.makedirs("/proc", exist_ok=True)
    _mount(f"{former_root}/proc", "/proc", "", _BIND | _RECURSIVE)
    yield
    call("umount2", os.fsencode(former_root), _DETACH)
    os.rmdir(former_root)


def drop_root_capabilities() -> None:
    """Keeps the programs that root starts from getting the permission to take mounts away. Errors: OSError."""
    if os.getuid() == 0:
        call("prctl", _PR_SET_SECUREBITS, _NO_ROOT_FOR_EVER, 0, 0, 0)


def let_root_nest_namespaces() -> None:
    """Passes on CAP_SETFCAP, without which root cannot have its own id in a further user namespace. Errors: OSError.

    It gives root nothing new, since root can make set-uid files anyway.
    """
    if os.getuid() == 0:
        header, sets = struct.pack("Ii", _CAPABILITIES_VERSION, 0), (ctypes.c_uint32 * 6)()
        call("capget", header, ctypes.addressof(sets))
        sets[_INHERITABLE] |= 1 << _CAP_SETFCAP
        call("capset", header, ctypes.addressof(sets))
        call("prctl", _PR_CAP_AMBIENT, _AMBIENT_RAISE, _CAP_SETFCAP, 0, 0)


def show(source: int, path: str, access: str, id_map: int = -1) -> None:
    """Mounts an open file or directory at a path, which is made if necessary. Errors: OSError."""
    _make_mount_point(path, is_directory=stat.S_ISDIR(os.fstat(source).st_mode))
    mapped = id_map >= 0 and access != SHARED
    if mapped:
        try:
            _bind_mapped(source, path, id_map)
        except OSError:
            if access == OWN:
                raise
            mapped = False  # on NFS, for example: then its own permissions count
    if not mapped:
        _mount(f"/proc/self/fd/{source}", path, "", _BIND | _RECURSIVE)
    if access == READ:
        make_read_only(path)


def _bind_mapped(source: int, path: str, id_map: int) -> None:
    """Bind-mounts an open path with the owners of its files translated by the user namespace `id_map`."""
    about = f"{path} needs a file system with idmapped mounts (ext4, XFS, Btrfs; Linux 5.15)"
    tree = call("syscall", _OPEN_TREE, source, b"", _TREE_CLONE | _AT_EMPTY_PATH | os.O_CLOEXEC, about=about)
    wanted = struct.pack("4Q", _ATTR_IDMAP | _NO_SUID | _NO_DEVICES, 0, 0, id_map)
    call("syscall", _MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, wanted, len(wanted), about=about)
    call("syscall", _MOVE_MOUNT, tree, b"", _AT_CWD, os.fsencode(path), _MOVE_FROM_EMPTY_PATH, about=about)


def make_read_only(path: str) -> None:
    """Makes the mount at a path read-only, but not the mounts below it. Errors: OSError."""
    kept = os.statvfs(path).f_flag & (_NO_DEVICES | _NO_EXEC)  # the kernel refuses to drop these
    _mount("", path, "", _REMOUNT | _BIND | _READ_ONLY | _NO_SUID | kept)


def _mount(source: str, path: str, kind: str, flags: int, options: str = "") -> None:
    call("mount", os.fsencode(source), os.fsencode(path), kind.encode(), flags, options.encode(), about=f"mount {path}")
