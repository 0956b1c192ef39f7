"""Test file systems: small ones that fill up, and disks whose state after a power cut can be copied."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from chaos.marks import is_left_over
from chaos.shell import run
from chaos.waiting import wait_until
from depalma.agent.monitor.namespaces import call

NEW_MOUNTS, _OWN_DIRECTORIES = 0x20000, 0x200
_DETACH = 2
#: where other runs mount things
_TEMPORARY = ("/tmp", "/var/tmp", "/dev/shm", "/run/netns")


class MountedFileSystems:
    """Mounts file systems below a directory; `close` unmounts them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._mounted: list[Path] = []

    def tmpfs(self, directory: Path, size_bytes: int) -> None:
        """Mounts a small tmpfs on the directory."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", f"size={size_bytes},mode=0700", "depalma-chaos", str(directory))
        self._mounted.append(directory)

    def disk(self, directory: Path, image: Path, *, size_mib: int = 64) -> None:
        """Mounts a disk image, created if missing, which writes data back only when it is synced, or after 30 s."""
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not image.exists():
            with image.open("wb") as file:
                file.truncate(size_mib << 20)
            run("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0", str(image))
        run("mount", "-o", "loop,commit=30,noatime", str(image), str(directory))
        self._mounted.append(directory)

    def unmount(self, directory: Path) -> None:
        """Unmounts a file system, which also frees its loop device."""
        wait_until(lambda: _unmounted(directory), within_s=5.0, what=f"{directory} unmounted", every_s=0.05)
        self._mounted.remove(directory)

    def close(self, *, keep: bool = False) -> None:
        """Unmounts everything. With `keep` the files are copied first."""
        while self._mounted:
            directory = self._mounted.pop()
            if keep:
                run("cp", "-a", str(directory), f"{directory}.kept", check=False)
            run("umount", "-l", str(directory), check=False)


def _unmounted(directory: Path) -> bool:
    """Tries to unmount and returns whether it worked; another process may use the file system for a moment."""
    run("umount", str(directory), check=False)
    return not mounted_below(directory)


def mounted_below(directory: Path) -> list[Path]:
    """Returns the mount points below a directory, deepest first."""
    lines = Path("/proc/thread-self/mounts").read_text().splitlines()
    points = [Path(line.split()[1].encode().decode("unicode_escape")) for line in lines]
    return sorted((point for point in points if point.is_relative_to(directory)), reverse=True)


def sweep() -> None:
    """Unmounts what killed runs have left, which the marks in the paths tell."""
    for point in mounted_below(Path("/")):
        if any(map(is_left_over, point.parts)):
            run("umount", "-l", str(point), check=False)


@contextmanager
def private_mounts(directory: Path) -> Iterator[None]:
    """Gives this thread, and what it starts, mounts and names of network namespaces that no other run sees or sweeps.

    `directory` is where it works.
    """
    folder = Path.cwd()
    needed = [path.resolve() for path in (directory, folder, Path(__file__), Path(sys.prefix), Path(sys.base_prefix))]
    with open("/proc/thread-self/ns/mnt", "rb") as home:
        call("unshare", NEW_MOUNTS)
        try:
            run("mount", "--make-rprivate", "/")
            for place in map(Path, _TEMPORARY):
                for point in mounted_below(place):
                    # Our copy of another run's mount would keep its loop device or namespace alive.
                    if point != place and not any(path.is_relative_to(point) for path in needed):
                        with suppress(OSError):  # it has just been removed
                            call("umount2", os.fsencode(point), _DETACH)
            Path("/run/netns").mkdir(exist_ok=True)
            run("mount", "-t", "tmpfs", "depalma-chaos", "/run/netns")
            yield
        finally:
            call("unshare", _OWN_DIRECTORIES)  # the kernel refuses a thread that shares them with newer ones
            call("setns", home.fileno(), NEW_MOUNTS)
            os.chdir(folder)


def power_cut(image: Path, copy: Path) -> None:
    """Copies what has reached the disk, without the data that is only in the kernel's cache."""
    run("cp", "--sparse=always", str(image), str(copy))
