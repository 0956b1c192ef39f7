"""A worker's stdout and stderr: pipes, whose contents are copied to the worker's spool files.

They are not the files themselves, because opening `/dev/stdout` again would truncate a file. While a task runs, and
after a worker has died, the agent copies (`output_reader.py`). At the end of a task the worker copies the rest itself,
so that it need not wait for the agent. Both hold the pipe's `flock` while they copy, which keeps the bytes in order.
"""

from __future__ import annotations

import fcntl
import io
import os
import select
import stat
import sys
import termios
from contextlib import suppress
from typing import Any

#: The endings of the spool files, by descriptor.
SUFFIXES = {1: "out", 2: "err"}


def copy_to_spool(pipe: int, spool: str) -> int:
    """Appends what a non-blocking pipe holds to a file, and returns how many bytes that was.

    The file exists before the pipe is emptied. So whoever finds the pipe empty and then no file knows, without the
    lock, that nothing was written. What cannot be saved, as on a full disk, is dropped, or the task would block.
    """
    size_bytes = int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)
    if size_bytes:
        with suppress(OSError), open(_open_spool(spool), "wb") as file:
            file.write(os.read(pipe, size_bytes))
    return size_bytes


def _open_spool(spool: str) -> int:
    """Opens a spool file, or /dev/null if that fails or a task has put a link or a FIFO in its place."""
    with suppress(OSError):
        fd = os.open(spool, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        found = os.fstat(fd)
        if stat.S_ISREG(found.st_mode) and found.st_nlink == 1:
            return fd
        os.close(fd)
    return os.open(os.devnull, os.O_WRONLY)


def reopen(pipe: int) -> int:
    """Returns a descriptor of a pipe with a lock of its own, which never blocks and never reads an end of file."""
    return os.open(f"/proc/self/fd/{pipe}", os.O_RDWR | os.O_NONBLOCK)


class OutputPipe:
    """Makes descriptor `number` of this process a pipe. Its spool file exists only when something was written."""

    def __init__(self, number: int, spool_stem: str) -> None:
        self.suffix = SUFFIXES[number]
        self.spool = f"{spool_stem}.{self.suffix}"
        self._number = number
        self._stream = sys.stdout if number == 1 else sys.stderr
        reading, writing = os.pipe()
        os.fchmod(reading, 0o666)  # The agent may be another user. A pipe has no path by which others could come.
        self.fd = reopen(reading)
        os.close(reading)
        os.close(writing)
        self._inode = os.fstat(self.fd).st_ino
        self._poll = select.poll()
        self._poll.register(self.fd, select.POLLIN)
        self._connect()

    def _connect(self) -> None:
        writing = os.open(f"/proc/self/fd/{self.fd}", os.O_WRONLY)
        if writing != self._number:  # They are equal if a task has closed the descriptor.
            os.dup2(writing, self._number)
            os.close(writing)
        os.set_inheritable(self._number, True)

    def end_task(self) -> bool:
        """Completes the spool file and repairs the descriptor for the next task. Returns whether there is a file."""
        try:
            self._stream.flush()
            is_intact = os.fstat(self._number).st_ino == self._inode and os.get_blocking(self._number)
        except (OSError, ValueError):  # The task has closed it.
            is_intact = False
        if not is_intact:
            self._connect()
        if not self._poll.poll(0) and not os.access(self.spool, os.F_OK):
            return False
        fcntl.flock(self.fd, fcntl.LOCK_EX)
        copy_to_spool(self.fd, self.spool)
        fcntl.flock(self.fd, fcntl.LOCK_UN)
        return os.access(self.spool, os.F_OK)


class _FlushingWriter(io.BufferedWriter):
    """Writes at once. The raw file of `python -u` would lose the rest of a write that a signal has cut short."""

    def write(self, data: Any, /) -> int:
        count = super().write(data)
        self.flush()
        return count


def prepare_streams() -> None:
    """Has Python write its output at once, or line by line if the job has turned PYTHONUNBUFFERED off."""
    sys.stdout = sys.__stdout__ = _text_stream(sys.stdout)  # type: ignore[misc]
    sys.stderr = sys.__stderr__ = _text_stream(sys.stderr)  # type: ignore[misc]


class _PipeFile(io.FileIO):
    """A descriptor that is about to become a pipe. `FileIO` would remember that it could seek at the start."""

    def seekable(self) -> bool:
        return False


def _text_stream(original: Any) -> io.TextIOWrapper:
    raw = _PipeFile(original.fileno(), "w", closefd=False)
    raw.name = original.name
    is_unbuffered = original.write_through
    binary = _FlushingWriter(raw) if is_unbuffered else io.BufferedWriter(raw)
    stream = io.TextIOWrapper(
        binary, original.encoding, "backslashreplace", line_buffering=True, write_through=is_unbuffered
    )
    stream.mode = "w"  # type: ignore[misc]
    return stream
