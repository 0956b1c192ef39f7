"""Reads files that the processes of a sandbox can replace."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import BinaryIO

_TAIL_BYTES = 4096


def open_regular(path: str | Path) -> BinaryIO:
    """Opens a file that a task may have replaced by a link or a pipe. Errors: OSError, also in that case."""
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(f"{os.path.basename(path)} is not a regular file")
    return open(fd, "rb")


def tail(log: Path) -> str:
    """Returns the last lines of a file, at most 4 KiB."""
    try:
        with open_regular(log) as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(0, size - _TAIL_BYTES))
            text = file.read(_TAIL_BYTES).decode(errors="replace")
    except OSError:
        return ""
    return text if size <= _TAIL_BYTES else text.partition("\n")[2]
