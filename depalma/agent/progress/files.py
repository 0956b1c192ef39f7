"""The file to which an attempt appends its lines, and the file in which its record is saved."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from depalma.agent.monitor.output_limit import punch_hole
from depalma.agent.progress.record import AttemptRecord
from depalma.model import AttemptRef

#: Lines are read in pieces of this size.
MOST_READ_BYTES = 1024 * 1024
#: Of more unread pieces than this, the older ones are skipped: the agent stands still while it reads those of an
#: attempt that has ended.
MOST_PIECES = 8
#: Where the file system has no holes, a file of this size is emptied, which may lose the lines of that moment.
_LARGEST_BYTES = 16 * MOST_READ_BYTES
_SKIPPED = "the task has reported faster than its host can read, so some values were skipped; report less often"
_NO_NEWLINE = "a reported line was not read; end each line with a newline, and keep it below 1 MiB"


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)  # the task may have put a link or a FIFO there
    try:
        yield fd
    finally:
        os.close(fd)


def read_lines(path: Path, record: AttemptRecord, *, has_ended: bool = False) -> bytes:
    """Returns the next piece of whole lines that the record has not taken yet, and moves its offset behind them.

    What can never be read is noted among the problems of the record.
    """
    try:
        with _opened(path) as fd:
            size_bytes = os.fstat(fd).st_size
            unread = record.read_bytes if record.read_bytes <= size_bytes else 0
            start = max(unread, size_bytes - MOST_PIECES * MOST_READ_BYTES)
            data = os.pread(fd, min(size_bytes - start, MOST_READ_BYTES), start)
    except OSError:
        return b""  # most tasks have no such file
    end = data.rfind(b"\n") + 1
    record.read_bytes = start + end
    if start > unread:
        record.problems["skipped"] = _SKIPPED
    if data and not end and (has_ended or len(data) == MOST_READ_BYTES):
        record.problems["line"] = _NO_NEWLINE
    first = data.find(b"\n") + 1 if start > unread else 0
    return data[first:end]


def free_read_lines(path: Path, record: AttemptRecord) -> None:
    """Frees the disk space of the progress lines that have been read.

    It punches a hole, because that does not race with the task's appends as truncation does.
    """
    with suppress(OSError), _opened(path) as fd:
        if not punch_hole(fd, 0, record.read_bytes) and record.read_bytes > _LARGEST_BYTES:
            os.ftruncate(fd, 0)
            record.read_bytes = 0


def _saved_path(output: Path, ref: AttemptRef) -> Path:
    job, task, attempt = ref
    return output / f"{job}/{task}.{attempt}.curves"


def save(output: Path, ref: AttemptRef, record: AttemptRecord) -> None:
    """Saves a record below the directory of output, if the disk takes it."""
    path = _saved_path(output, ref)
    with suppress(OSError):
        path.parent.mkdir(mode=0o700, exist_ok=True)
        partial = output / "curves.part"
        partial.write_bytes(msgspec.msgpack.encode(record))
        partial.rename(path)


def load(output: Path, ref: AttemptRef) -> AttemptRecord | None:
    """Returns the saved record of an attempt; None if there is none, or it is damaged."""
    try:
        return msgspec.msgpack.decode(_saved_path(output, ref).read_bytes(), type=AttemptRecord)
    except (OSError, ValueError, msgspec.MsgspecError):
        return None
