"""Stands in for a standard input that the caller has not sent, and shows whether a task has read it.

Standard library only. An input that gives an error would not do, since many programs take an error for the end. It is
a pipe and no file, because `/dev/stdin` opens a file anew, and the monitor would not see that reader's offset.
"""

from __future__ import annotations

import os

from depalma.agent.monitor.task_limits import LimitExceeded

#: What a reader gets. It is one word that names nothing, without a line end, so that `xargs rm` finds nothing to remove
#: and `while read` does not enter its loop.
_MARK = b"DEPALMA_STDIN_WAS_NOT_SENT"
_WAS_READ = LimitExceeded(
    "unsent_stdin",
    "it has read its stdin, but yours was not sent; with `run`, -i sends it, and </dev/null an empty one",
)


def open_pipe() -> int:
    """Returns the descriptor for the task, which the monitor keeps open too. Errors: OSError."""
    reader, writer = os.pipe2(os.O_CLOEXEC)
    try:
        os.write(writer, _MARK)
    finally:
        os.close(writer)
    return reader


def failure(reader: int) -> LimitExceeded | None:
    """Returns why an ended task fails if it has read from the pipe; else None. Call it once."""
    os.set_blocking(reader, False)  # A process that the task has left may have opened the pipe for writing.
    try:
        return None if os.read(reader, len(_MARK)) == _MARK else _WAS_READ
    except BlockingIOError:
        return _WAS_READ
