"""Keeps beginning and end of output that is over its limit. Standard library only.

While the task runs, the middle of its file becomes a hole: nothing races with the writer, and the size still counts all
that was written. At the end, a note and the last bytes are moved up behind the beginning.
"""

from __future__ import annotations

import ctypes
import os
import re

_END_BYTES = 1024 * 1024
_NOTE = b"\n[depalma: %d bytes are missing here; see output_limit_bytes]\n"
_NOTED = re.compile(rb"\n\[depalma: (\d+) bytes are missing here.*\n")
#: A smaller limit leaves no room for the note.
_LEAST_BYTES = 200
_PUNCH_HOLE_KEEP_SIZE = 3
#: A task may have put a link or a FIFO in the place of the file.
_FLAGS = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


def beginning_bytes(limit_bytes: int) -> int:
    """Returns how much of a running task's output stays where it is, whatever follows."""
    return limit_bytes - min(_END_BYTES, limit_bytes // 2)


def shorten(path: str, limit_bytes: int, *, running: bool = False) -> None:
    """Drops the middle of a file that is over the limit. Errors: OSError."""
    fd = os.open(path, _FLAGS)
    try:
        size_bytes = os.fstat(fd).st_size
        if size_bytes <= limit_bytes:
            return
        if limit_bytes < _LEAST_BYTES:
            os.ftruncate(fd, limit_bytes)
        elif not (running and punch_hole(fd, limit_bytes, size_bytes - _END_BYTES)):
            _move_up(fd, size_bytes, limit_bytes)
    finally:
        os.close(fd)


def gap_in(path: str) -> tuple[int, int] | None:
    """Returns where the end of a file that was cut begins, and how many bytes are missing before it. Errors: OSError.

    Such a file has exactly the size of its limit, which gives the only place where the note can be.
    """
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        start = beginning_bytes(os.fstat(fd).st_size)
        noted = _NOTED.match(os.pread(fd, _LEAST_BYTES, start))
    finally:
        os.close(fd)
    return (start + noted.end(), int(noted[1])) if noted else None


def punch_hole(fd: int, start: int, stop: int) -> bool:
    """Frees the disk blocks of a byte range without changing the file's size. Returns whether that worked."""
    if stop <= start:
        return True
    libc = ctypes.CDLL(None)
    fallocate = getattr(libc, "fallocate64", None) or libc.fallocate
    return not fallocate(fd, _PUNCH_HOLE_KEEP_SIZE, ctypes.c_int64(start), ctypes.c_int64(stop - start))


def _move_up(fd: int, size_bytes: int, limit_bytes: int) -> None:
    """Cuts a file to the limit: its beginning stays, followed by a note of the missing bytes and by its end."""
    start, over_bytes = beginning_bytes(limit_bytes), size_bytes - limit_bytes
    # Where holes are not supported, a running task's file is cut repeatedly, and the counts add up.
    if earlier := _NOTED.match(os.pread(fd, _LEAST_BYTES, start)):
        over_bytes += int(earlier[1]) - len(earlier[0])
    note = b""
    # The note displaces output too, so the number in it depends on its own length.
    while note != (longer := _NOTE % (over_bytes + len(note))):
        note = longer
    end_bytes = limit_bytes - start - len(note)
    end = os.pread(fd, end_bytes, size_bytes - end_bytes)
    os.ftruncate(fd, limit_bytes)
    os.pwrite(fd, note + end, start)
