"""Tells whether a file may be written in a way that its times need not show, as through a memory map."""

from __future__ import annotations

import os
import signal
from pathlib import Path

#: Linux stamps a mapped file when a page of it becomes dirty, which pages that no disk backs never do.
IN_MEMORY = (b"tmpfs", b"ramfs")
#: Only this kernel writes to these, and it keeps a time of change that no program can set. NFS may show old times for
#: a minute, FAT has no such time, and a lease on an overlay does not see a map of the file below.
LOCAL_DISKS = (b"ext4", b"xfs")


def devices_of(kinds: tuple[bytes, ...]) -> frozenset[int] | None:
    """Returns the devices of the file systems of these kinds; None outside of Linux, where nothing is promised."""
    try:
        mounts = Path("/proc/self/mountinfo").read_bytes().splitlines()
    except OSError:
        return None
    numbers = (line.split()[2] for line in mounts if line.partition(b" - ")[2].partition(b" ")[0] in kinds)
    return frozenset(os.makedev(*map(int, pair.split(b":"))) for pair in numbers)


def may_have_writer(path: str) -> bool:
    """Returns False only if the kernel proves that no process has a file open for writing.

    It grants a read lease only then; see fcntl(2). A refusal proves nothing, whatever its code: NFS 4 answers as for a
    writer whenever it has no delegation, and NFS 3 has no leases.
    """
    try:
        from fcntl import F_RDLCK, F_SETLEASE, F_SETSIG, fcntl
    except ImportError:
        return True
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        return True  # packing will say what is wrong with it
    try:
        # Whoever opens the file during the lease makes the kernel signal us. SIGIO, the default, would be fatal.
        fcntl(fd, F_SETSIG, signal.SIGURG)
        fcntl(fd, F_SETLEASE, F_RDLCK)
    except OSError:
        return True
    finally:
        os.close(fd)
    return False
