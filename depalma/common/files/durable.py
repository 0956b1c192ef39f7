"""Writes files so that they survive a power failure.

This module is copied into `service.pyz`, so it may import only the standard library.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_OWNER_ONLY = 0o600


def sync_to_disk(path: str | Path) -> None:
    """Returns when a file's contents, or a directory's new and removed names, are on disk. Errors: OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def replace_file(file: Path, data: bytes, mode: int = _OWNER_ONLY) -> None:
    """Creates or replaces a file atomically: a reader sees the old or the new contents, never a part.

    A power failure also leaves one of the two. To be sure of the new one, call `sync_to_disk` on the directory
    afterwards; one call serves any number of files. Errors: OSError.
    """
    with synced_temporary(file, data) as temporary:
        if mode != _OWNER_ONLY:
            temporary.chmod(mode)
        os.replace(temporary, file)


@contextmanager
def synced_temporary(beside: Path, data: bytes) -> Iterator[Path]:
    """Yields a new file with mode 0600 in the directory of `beside`, with the data already on disk.

    The caller renames or links it; the temporary name is removed in any case. Errors: OSError.
    """
    descriptor, name = tempfile.mkstemp(dir=beside.parent, prefix=f".{beside.name}-")
    temporary = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
            stream.flush()
            os.fsync(descriptor)
        yield temporary
    finally:
        temporary.unlink(missing_ok=True)
