"""Tells whether a path leads to the directory that a client saw. Standard library only.

Only a process in the job's sandbox can tell, so this is a program too: `same_directory.py PATH INODE:CTIME` exits with
0 if the directory is the same, and may be entered.
"""

from __future__ import annotations

import os
import sys


def is_shared(directory: str, identity: bytes) -> bool:
    """Returns whether a directory is the one that the client saw; `identity` is its `INODE:CTIME` there.

    An equal path proves nothing, and disks cloned from one image have equal inodes too. Such a clone has an older
    ctime, though.
    """
    try:
        inode, changed_at = map(int, identity.split(b":"))
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)  # unlike `stat`, this asks Landlock and the NFS server
        try:
            found = os.fstat(fd)
        finally:
            os.close(fd)
    except (OSError, ValueError):
        return False
    return found.st_ino == inode and found.st_ctime >= changed_at


if __name__ == "__main__":
    sys.exit(not (is_shared(sys.argv[1], sys.argv[2].encode()) and os.access(sys.argv[1], os.X_OK)))
