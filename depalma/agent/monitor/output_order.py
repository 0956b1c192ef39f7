"""Notes the order in which a task wrote to stdout and stderr. Standard library only.

Beside `STEM.out` and `STEM.err` there may be a file `STEM.order`. It gets a record, a *turn*, whenever stderr is about
to be written to after stdout was. So a task that uses only one stream has no such file.
`agent/output/saved_output.py` uses the turns to read both streams as one.

The order is a convenience. If it cannot be saved, the task goes on and its output is still complete.
"""

from __future__ import annotations

import contextlib
import os
import stat
import struct

ENDING = ".order"
#: The sizes of stdout and stderr at a turn.
TURN = struct.Struct("<QQ")
#: This bounds the file at 64 MiB. It is enough for twenty turns a second over two days.
MAX_TURNS = 4 * 1024 * 1024
#: A task may have put a link or a FIFO in the place of the file.
_FLAGS = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


def before_stderr(stem: str) -> None:
    """Notes a turn if stdout has grown since the last one. Call it just before appending to `STEM.err`."""
    with contextlib.suppress(OSError, struct.error):
        stdout_bytes = os.lstat(f"{stem}.out").st_size
        if not stdout_bytes:
            return
        stderr_bytes = os.lstat(f"{stem}.err").st_size
        fd = os.open(stem + ENDING, _FLAGS, 0o600)
        try:
            _append_turn(fd, stdout_bytes, stderr_bytes)
        finally:
            os.close(fd)


def _append_turn(fd: int, stdout_bytes: int, stderr_bytes: int) -> None:
    """Appends a turn, unless stdout has not grown, the file is full, or a task has put something else in its place."""
    status = os.fstat(fd)
    turns = status.st_size // TURN.size  # This overwrites half a record that a full disk has left.
    if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1 or turns >= MAX_TURNS:
        return
    if turns:
        earlier_stdout_bytes, _ = TURN.unpack(os.pread(fd, TURN.size, (turns - 1) * TURN.size))
        if stdout_bytes <= earlier_stdout_bytes:
            return
    os.pwrite(fd, TURN.pack(stdout_bytes, stderr_bytes), turns * TURN.size)


def move(stem: str, target_stem: str) -> None:
    """Renames the file of turns to follow its output files, or removes it if that fails."""
    try:
        os.rename(stem + ENDING, target_stem + ENDING)
    except OSError:
        remove(stem)


def remove(stem: str) -> None:
    """Removes the turns, so that they are not taken for those of the next task."""
    with contextlib.suppress(OSError):
        os.unlink(stem + ENDING)
