"""Reads a file that a user names into memory, up to a stated size.

A mistyped name may be that of a data set or of a device without an end. docs/values.md lists the limits.
"""

from __future__ import annotations

import errno
import io
import os
import stat
import sys
from typing import IO

_MIB = 1024 * 1024
#: Tokens, certificates, requirements, ignore files, and lists of hosts or variables.
SMALL_BYTES = _MIB
#: Parsing YAML takes about a hundred times its size in memory.
YAML_BYTES = 16 * _MIB
SCRIPT_BYTES = 64 * _MIB
#: Lists of arguments, and job logs.
LIST_BYTES = 1024 * _MIB
#: The standard input of a job. This is the largest blob that masters take by default.
STDIN_BYTES = 2048 * _MIB


def read(path: str | os.PathLike[str], limit_bytes: int = SMALL_BYTES) -> bytes:
    """Returns the contents of a file. Errors: OSError, with EFBIG if it is larger than the limit."""
    with open(path, "rb") as file:
        return read_stream(file, os.fspath(path), limit_bytes)


def read_or_stdin(name: str, limit_bytes: int) -> bytes:
    """Returns the contents of a file that the command line names, or of stdin for `-`.

    Errors: OSError, with EFBIG if there is more than the limit.
    """
    return read_stream(sys.stdin.buffer, "stdin", limit_bytes) if name == "-" else read(name, limit_bytes)


def read_stream(stream: IO[bytes], name: str, limit_bytes: int) -> bytes:
    """Returns the rest of an open file. Errors: OSError, with EFBIG if that is larger than the limit.

    A regular file is refused before it is read; a pipe or a device as soon as too much has come.
    """
    if bytes_left(stream) > limit_bytes:
        raise _too_large(name, limit_bytes)
    contents = io.BytesIO()
    while True:
        chunk = stream.read(_MIB)
        contents.write(chunk)
        if contents.tell() > limit_bytes:
            raise _too_large(name, limit_bytes)
        # A buffered stream gives less only at its end. Asking again would make a terminal wait for a second Ctrl-D.
        if len(chunk) < _MIB:
            return contents.getvalue()


def bytes_left(stream: IO[bytes]) -> int:
    """Returns how much of a regular file is still to be read; 0 for any other stream."""
    try:
        status = os.fstat(stream.fileno())
        return status.st_size - stream.tell() if stat.S_ISREG(status.st_mode) else 0
    except io.UnsupportedOperation:
        return 0


def _too_large(name: str, limit_bytes: int) -> OSError:
    return OSError(errno.EFBIG, f"the file is too large: the limit is {limit_bytes / _MIB:g} MiB", name)
