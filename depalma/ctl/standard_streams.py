"""Makes stdin, stdout and stderr usable, in whatever state the caller has left them."""

from __future__ import annotations

import codecs
import io
import os
import select
import stat
import sys
from collections.abc import Callable
from typing import Any, BinaryIO, TextIO, cast


class _WaitingStream(io.RawIOBase):
    """Makes reads and writes block on a file descriptor that another program has made non-blocking.

    Python would take an empty non-blocking read for the end of the input. The descriptor's mode is not changed, because
    the program that shares the pipe or terminal relies on it.
    """

    def __init__(self, raw: io.FileIO) -> None:
        self._raw = raw

    def fileno(self) -> int:
        return self._raw.fileno()

    def isatty(self) -> bool:
        return self._raw.isatty()

    def readable(self) -> bool:
        return self._raw.readable()

    def writable(self) -> bool:
        return self._raw.writable()

    def readinto(self, buffer: Any) -> int:
        """Reads what is available, and waits until there is something.

        The raw stream returns None if it would block.
        """
        while (count := self._raw.readinto(buffer)) is None:
            select.select([self], [], [])
        return count

    def write(self, data: Any) -> int:
        """Writes all of `data`, and waits whenever the non-blocking descriptor is full."""
        rest = memoryview(data)
        while rest:
            if (count := self._raw.write(rest)) is None:
                select.select([], [self], [])
            else:
                rest = rest[count:]
        return len(data)


def unbuffered(stream: TextIO) -> BinaryIO:
    """Returns the raw binary stream below a text stream, for use in a thread.

    Python aborts at exit if a thread holds the lock of a buffered stream. `read` returns the available bytes, and is
    empty only at the end of the input. `write` writes everything.
    """
    raw = getattr(stream.buffer, "raw", stream.buffer)
    return cast(BinaryIO, _WaitingStream(cast(io.FileIO, raw)))


def open_streams() -> None:
    """Makes stdin, stdout and stderr safe to use.

    A stream that the caller has closed (`<&- >&-`) becomes /dev/null, and a non-blocking one is wrapped so that it
    blocks. Output escapes the characters that the locale's encoding lacks.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        stream = getattr(sys, name)
        if stream is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8"))  # noqa: SIM115, it lives as long as we do
        elif isinstance(stream, io.TextIOWrapper):
            if mode == "w" and _lacks_characters(stream.encoding):
                stream.reconfigure(errors="backslashreplace")
            if _is_nonblocking(stream):
                setattr(sys, name, _waiting(stream))


def is_input_redirected() -> bool:
    """Returns whether the standard input is a pipe, a socket or a file, rather than a terminal or /dev/null.

    Whether data has arrived yet does not count, since that depends on the speed of the program before the pipe.
    """
    try:
        mode = os.fstat(sys.stdin.fileno()).st_mode
    except OSError:  # The stream has no file descriptor.
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or stat.S_ISREG(mode)


def protect_stdout(warn: Callable[[str], None]) -> None:
    """Makes stdout private if it is a file, before a secret is printed.

    With `> ann.token` the shell has created that file, usually readable by everybody.
    """
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError:
        return
    if os.name == "posix" and stat.S_ISREG(mode) and mode & 0o077:
        try:
            os.fchmod(sys.stdout.fileno(), mode & 0o700)
        except OSError as error:
            warn(f"other users may read the file with this secret; chmod failed: {error.strerror}")


def give_up_what_cannot_be_written() -> None:
    """Redirects stdout to /dev/null if its buffered output cannot be written, as after a broken pipe.

    Otherwise the interpreter's flush at exit would print an error and change the exit code to 120. Subcommands flush
    what they print, so the failed write has been handled already.
    """
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _lacks_characters(encoding: str) -> bool:
    """Returns whether an encoding may fail on the cluster's texts. ASCII does not count, as click uses UTF-8 for it."""
    return codecs.lookup(encoding).name not in ("utf-8", "ascii")


def _is_nonblocking(stream: TextIO) -> bool:
    try:
        return os.name == "posix" and not os.get_blocking(stream.fileno())
    except OSError:  # The stream has no file descriptor.
        return False


def _waiting(stream: io.TextIOWrapper) -> TextIO:
    """Returns a blocking replacement for a non-blocking text stream, with the same encoding and buffering."""
    raw = cast(io.RawIOBase, unbuffered(stream))
    buffer = io.BufferedWriter(raw) if stream.writable() else io.BufferedReader(raw)
    by_line = stream.line_buffering or stream.write_through
    return io.TextIOWrapper(cast(BinaryIO, buffer), stream.encoding, stream.errors, "\n", by_line)
