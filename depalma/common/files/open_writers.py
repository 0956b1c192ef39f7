"""Tells whether a file may be open for writing, which includes a writable memory map."""

from __future__ import annotations

import os
import signal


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
