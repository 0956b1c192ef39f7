"""Tells which blobs a master or a host already had at a certain time."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from depalma.model.data.digests import is_digest


def was_written_before(file: Path, at: float) -> bool:
    """Returns whether a file exists, and is older than a time on this machine's clock."""
    with contextlib.suppress(OSError):
        return file.stat().st_mtime < at
    return False


def written_before(directory: Path, at: float) -> list[str]:
    """Returns the digests of the blobs in a directory whose files are older than the time `at`. Errors: OSError."""
    return [name for name in os.listdir(directory) if is_digest(name) and was_written_before(directory / name, at)]
