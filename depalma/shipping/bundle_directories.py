"""In a worker: unpacks bundles, once for all workers of its directory, and removes old ones that none of them uses."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress

from depalma.shipping import bundle

#: Unpacked bundles that stay although no worker uses them.
KEPT = 16


def unpacked(blob: str, parent: str) -> str:
    """Returns the directory with the files of a bundle; it stays while this process lives. Errors: OSError,
    ValueError."""
    directory = f"{parent}/{os.path.basename(blob)}"
    while _hold(directory) is None:
        _unpack(blob, directory)
        _remove_unused(parent)
    return directory


def _hold(directory: str) -> int | None:
    """Returns a descriptor that keeps a directory from being removed; None if it is not there."""
    try:
        descriptor = os.open(directory, os.O_RDONLY)
    except FileNotFoundError:
        return None
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    with suppress(FileNotFoundError):
        if os.path.samestat(os.fstat(descriptor), os.stat(directory)):
            os.utime(descriptor)
            return descriptor
    os.close(descriptor)
    return None


def _unpack(blob: str, directory: str) -> None:
    building = _beside(directory)
    os.makedirs(building, mode=0o700)
    descriptor = _hold(building)
    if descriptor is None:
        return
    try:
        with open(blob, "rb") as file:
            bundle.unpack(file.read(), building)
        os.rename(building, directory)
    except (OSError, ValueError):
        _remove(building)
        if not os.path.isdir(directory):  # else another worker was faster
            raise
    finally:
        os.close(descriptor)


def _remove_unused(parent: str) -> None:
    directories = []
    for name in os.listdir(parent):
        with suppress(FileNotFoundError):
            # After the clock was set back the newest must not look like the oldest.
            directories.append(
                (abs(os.stat(parent).st_mtime - os.stat(f"{parent}/{name}").st_mtime), f"{parent}/{name}")
            )
    for _, directory in sorted(directories)[KEPT:]:
        with suppress(OSError):  # it is in use, or gone
            descriptor = os.open(directory, os.O_RDONLY)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Renamed first: a worker that is killed here must not leave half a bundle under its name.
                os.rename(directory, gone := _beside(directory))
            finally:
                os.close(descriptor)
            _remove(gone)


def _beside(directory: str) -> str:
    return f"{os.path.dirname(directory)}/part.{os.urandom(8).hex()}"


def _remove(directory: str) -> None:
    import shutil

    shutil.rmtree(directory, ignore_errors=True)
