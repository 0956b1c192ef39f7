"""Tells whether a file is open for writing, which includes a writable memory map. Only Linux can tell."""

from __future__ import annotations

import os
import signal


def has_writer(path: str) -> bool:
    """Returns whether any process has a file open for writing; False if that cannot be found out.

    The kernel refuses a read lease on such a file; see fcntl(2).
    """
    try:
        from fcntl import F_RDLCK, F_SETLEASE, F_SETSIG, fcntl
    except ImportError:
        return False
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        return False  # packing will say what is wrong with it
    try:
        # Whoever opens the file during the lease makes the kernel signal us. SIGIO, the default, would be fatal.
        fcntl(fd, F_SETSIG, signal.SIGURG)
        fcntl(fd, F_SETLEASE, F_RDLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)  # other errors: the file system has no leases
    finally:
        os.close(fd)
    return False
