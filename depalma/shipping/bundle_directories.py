"""In a worker: unpacks bundles, once for all workers of its directory, and removes old ones that none of them uses."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress

from depalma.shipping import bundle

#: Unpacked bundles that stay although no worker uses them.
KEPT = 16


def unpacked(blob: str, parent: str) -> str:
    """Returns the directory with the files of a bundle of user code, and unpacks the file `blob` if necessary.

    The directory is locked against eviction while this process lives. Errors: OSError, ValueError.
    """
    directory = f"{parent}/{os.path.basename(blob)}"
    while _hold(directory) is None:
        _unpack(blob, directory)
        _remove_unused(parent)
    return directory


def _hold(directory: str) -> int | None:
    """Takes a shared lock on a directory, which keeps other workers from evicting it.

    Returns the file descriptor that holds the lock; None if the directory is not there.
    """
    try:
        descriptor = os.open(directory, os.O_RDONLY)
    except FileNotFoundError:
        return None
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    with suppress(FileNotFoundError):
        # Another worker may have evicted the directory between `open` and `flock`.
        if os.path.samestat(os.fstat(descriptor), os.stat(directory)):
            os.utime(descriptor)
            return descriptor
    os.close(descriptor)
    return None


def _unpack(blob: str, directory: str) -> None:
    """Unpacks a bundle under a temporary name and renames it, so that no worker sees a partial directory."""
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
    """Evicts the unpacked bundles beyond the KEPT most recently used, unless a worker holds a lock on them."""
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
    """Returns a new temporary name in the same parent, so that a rename to or from it is atomic."""
    return f"{os.path.dirname(directory)}/part.{os.urandom(8).hex()}"


def _remove(directory: str) -> None:
    import shutil

    shutil.rmtree(directory, ignore_errors=True)
