"""Gives a temporary directory a path that is short enough for sockets. Standard library only."""

from __future__ import annotations

import contextlib
import os
import zlib

#: The path of a socket has at most 107 bytes, and `multiprocessing` adds 35 to TMPDIR.
LONGEST_TMPDIR = 70


def short_tmpdir(directory: str) -> str:
    """Returns a directory's path, or if that is too long, a link in /tmp, which Landlock lets tasks follow."""
    if len(directory) > LONGEST_TMPDIR:
        link = f"/tmp/depalma-{zlib.crc32(os.fsencode(directory)):08x}"
        with contextlib.suppress(OSError):
            if not os.path.lexists(link):
                os.symlink(directory, link)
            if os.lstat(link).st_uid == os.getuid() and os.readlink(link) == directory:
                return link
    return directory
