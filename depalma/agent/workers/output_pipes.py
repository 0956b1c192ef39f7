"""A worker's stdout and stderr: pipes, whose contents are copied to the worker's spool files.

They are not the files themselves, because opening `/dev/stdout` again would truncate a file. While a task runs, and
after a worker has died, the agent copies (`output_reader.py`). At the end of a task the worker copies the rest itself,
so that it need not wait for the agent. Both hold the pipe's `flock` while they copy, which keeps the bytes in order.

Output that cannot be saved, as on a full disk, is dropped, or the task would block. Whoever drops it writes the error's
number to a third pipe, the *loss pipe*, which needs no disk. The worker reads that when the task ends, and fails it.
"""

from __future__ import annotations

import errno
import fcntl
import io
import os
import select
import stat
import sys
import termios
from contextlib import suppress
from typing import Any

from depalma.agent.monitor import output_order

#: The endings of the spool files, by descriptor.
SUFFIXES = {1: "out", 2: "err"}


def copy_to_spool(pipe: int, spool: str, loss_pipe: int) -> int:
    """Appends what a non-blocking pipe holds to a file, and returns how many bytes that was.

    The file exists, or the loss is noted, before the pipe is emptied. So whoever finds the pipe empty, and then neither
    a loss nor a file, knows without the lock that nothing was written.
    """
    size_bytes = int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)
    if not size_bytes:
        return 0
    data = None
    try:
        with open(_open_spool(spool), "wb") as file:
            if spool.endswith(".err"):
                output_order.before_stderr(spool.removesuffix(".err"))
            data = os.read(pipe, size_bytes)
            file.write(data)
    except OSError as error:
        _note_loss(loss_pipe, error)
        if data is None:
            with suppress(BlockingIOError):  # The task may have read its own pipe.
                os.read(pipe, size_bytes)
    return size_bytes


def _open_spool(spool: str) -> int:
    """Opens a spool file. Errors: OSError, also if a task has put a link or a FIFO in its place."""
    fd = os.open(spool, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    found = os.fstat(fd)
    if not stat.S_ISREG(found.st_mode) or found.st_nlink != 1:
        os.close(fd)
        raise FileExistsError(errno.EEXIST, "something else is in its place", spool)
    return fd


def _note_loss(loss_pipe: int, error: OSError) -> None:
    """Writes the errno of a failed write to the loss pipe, so that the worker fails the task at its end."""
    with suppress(BlockingIOError):  # The pipe is full of earlier notes.
        os.write(loss_pipe, bytes([error.errno or errno.EIO]))


def reopen(pipe: int) -> int:
    """Opens a pipe again. The new descriptor has its own `flock`, never blocks, and never reads an end of file."""
    return os.open(f"/proc/self/fd/{pipe}", os.O_RDWR | os.O_NONBLOCK)


def _new_pipe() -> int:
    reading, writing = os.pipe()
    os.fchmod(reading, 0o666)  # The agent may be another user. A pipe has no path by which others could come.
    pipe = reopen(reading)
    os.close(reading)
    os.close(writing)
    return pipe


class _OutputPipe:
    """Makes descriptor `number` of this process a pipe. Its spool file exists only when something was written."""

    def __init__(self, number: int, spool_stem: str) -> None:
        self.suffix = SUFFIXES[number]
        self.spool = f"{spool_stem}.{self.suffix}"
        self.spool_name = os.fsencode(os.path.basename(self.spool))
        self.fd = _new_pipe()
        self.writing = os.open(f"/proc/self/fd/{self.fd}", os.O_WRONLY)
        self._number = number
        self._stream = sys.stdout if number == 1 else sys.stderr
        self.connect()

    def connect(self) -> None:
        """Flushes the stream and points the descriptor at the pipe again, which is cheaper than checking it."""
        try:  # `suppress` would take longer than the rest of this method.
            self._stream.flush()
        except (OSError, ValueError):
            pass  # The task has closed it.
        os.dup2(self.writing, self._number)
        os.set_blocking(self._number, True)


class WorkerOutput:
    """The worker's end of the three pipes."""

    def __init__(self, spool_stem: str, limit_bytes: int) -> None:
        self._spool_stem = spool_stem
        self._limit_bytes = limit_bytes
        self._out, self._err = self._pipes = [_OutputPipe(number, spool_stem) for number in SUFFIXES]
        self._loss_pipe = _new_pipe()
        #: The spool directory. Looking a name up in it is much quicker than following a whole path.
        self.directory = os.open(os.path.dirname(spool_stem), os.O_PATH)
        self.spools = self._out.spool, self._err.spool
        self.descriptors = self._out.fd, self._err.fd, self._loss_pipe  #: for the agent
        self._poll = select.poll()
        for fd in self.descriptors:  # The loss pipe comes last, see `copy_to_spool`.
            self._poll.register(fd, select.POLLIN)

    def end_task(self) -> bool:
        """Repairs stdout and stderr for the next task. Returns whether there is output to keep or discard."""
        self._out.connect()
        self._err.connect()
        return bool(self._poll.poll(0)) or self._has_spool(self._out) or self._has_spool(self._err)

    def keep(self, stem: str) -> bool:
        """Moves the output to the files `stem.out` and `stem.err`. Returns whether there is such a file now."""
        is_kept = False
        completed = self._completed()
        for pipe in completed:
            try:
                is_kept |= self._move(pipe.spool, f"{stem}.{pipe.suffix}")
            except OSError as error:
                _note_loss(self._loss_pipe, error)
                with suppress(OSError):
                    os.unlink(pipe.spool)  # It must not become the output of the next task.
        if self._err in completed:
            output_order.move(self._spool_stem, stem)
        return is_kept

    def size_bytes(self) -> int:
        """Returns how much output the spool files have, once the pipes are empty."""
        return sum(os.stat(pipe.spool).st_size for pipe in self._completed())

    def take(self) -> tuple[bytes, bytes]:
        """Removes the spool files, and returns what stdout and stderr had."""
        taken = []
        for pipe in self._pipes:
            fcntl.flock(pipe.fd, fcntl.LOCK_EX)
            try:
                with open(pipe.spool, "rb") as file:
                    os.unlink(pipe.spool)
                    taken.append(file.read())
            except FileNotFoundError:
                taken.append(b"")
            fcntl.flock(pipe.fd, fcntl.LOCK_UN)
        with suppress(FileNotFoundError):
            os.unlink(f"{self._spool_stem}.order")
        return taken[0], taken[1]

    def take_loss(self) -> str | None:
        """Returns why some output was lost since the last call; None if none was."""
        try:
            notes = os.read(self._loss_pipe, fcntl.fcntl(self._loss_pipe, fcntl.F_GETPIPE_SZ))
        except BlockingIOError:
            return None
        return os.strerror(notes[0])

    def close(self) -> None:
        """Closes all but stdout and stderr themselves."""
        for fd in (*self.descriptors, self._out.writing, self._err.writing, self.directory):
            os.close(fd)

    def _has_spool(self, pipe: _OutputPipe) -> bool:
        return os.access(pipe.spool_name, os.F_OK, dir_fd=self.directory)

    def _completed(self) -> list[_OutputPipe]:
        """Copies what is left in the pipes, and returns those that have a spool file."""
        for pipe in self._pipes:
            fcntl.flock(pipe.fd, fcntl.LOCK_EX)
            copy_to_spool(pipe.fd, pipe.spool, self._loss_pipe)
            fcntl.flock(pipe.fd, fcntl.LOCK_UN)
        return list(filter(self._has_spool, self._pipes))

    def _move(self, spool: str, target: str) -> bool:
        """Renames a spool file to `target`, shortened to the limit. An empty one is removed, and False is returned."""
        size_bytes = os.stat(spool).st_size
        if not size_bytes:
            os.unlink(spool)
            return False
        if size_bytes > self._limit_bytes:
            from depalma.agent.monitor.output_limit import shorten

            shorten(spool, self._limit_bytes)
        os.makedirs(os.path.dirname(target), mode=0o700, exist_ok=True)
        os.rename(spool, target)
        return True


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
    """Returns a replacement for stdout or stderr that escapes what it cannot encode, and flushes at least each line."""
    raw = _PipeFile(original.fileno(), "w", closefd=False)
    raw.name = original.name
    is_unbuffered = original.write_through
    binary = _FlushingWriter(raw) if is_unbuffered else io.BufferedWriter(raw)
    stream = io.TextIOWrapper(
        binary, original.encoding, "backslashreplace", line_buffering=True, write_through=is_unbuffered
    )
    stream.mode = "w"  # type: ignore[misc]
    return stream
