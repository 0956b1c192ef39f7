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

#: Of more new lines than this, the older ones are skipped.
MOST_READ_BYTES = 1024 * 1024
#: Where the file system has no holes, a file of this size is emptied, which may lose the lines of that moment.
_LARGEST_BYTES = 16 * MOST_READ_BYTES


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK)  # the task may have put a link or a FIFO there
    try:
        yield fd
    finally:
        os.close(fd)


def read_lines(path: Path, record: AttemptRecord) -> bytes:
    """Returns the whole lines that the record has not taken yet, and moves its offset behind them."""
    try:
        with _opened(path) as fd:
            size_bytes = os.fstat(fd).st_size
            unread = record.read_bytes if record.read_bytes <= size_bytes else 0
            start = max(unread, size_bytes - MOST_READ_BYTES)
            data = os.pread(fd, size_bytes - start, start)
    except OSError:
        return b""  # most tasks have no such file
    end = data.rfind(b"\n") + 1
    record.read_bytes = start + end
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
