"""In a worker: unpacks bundles, once for all workers of its folder, and removes old ones that none of them uses."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress

from depalma.shipping import bundle

#: Unpacked bundles that stay although no worker uses them.
KEPT = 16


def unpacked(blob: str, parent: str) -> str:
    """Returns the folder with the files of a bundle; it stays while this process lives. Errors: OSError, ValueError."""
    folder = f"{parent}/{os.path.basename(blob)}"
    while _hold(folder) is None:
        _unpack(blob, folder)
        _remove_unused(parent)
    return folder


def _hold(folder: str) -> int | None:
    """Returns a descriptor that keeps a folder from being removed; None if it is not there."""
    try:
        descriptor = os.open(folder, os.O_RDONLY)
    except FileNotFoundError:
        return None
    fcntl.flock(descriptor, fcntl.LOCK_SH)
    with suppress(FileNotFoundError):
        if os.path.samestat(os.fstat(descriptor), os.stat(folder)):
            os.utime(descriptor)
            return descriptor
    os.close(descriptor)
    return None


def _unpack(blob: str, folder: str) -> None:
    building = _beside(folder)
    os.makedirs(building, mode=0o700)
    descriptor = _hold(building)
    if descriptor is None:
        return
    try:
        with open(blob, "rb") as file:
            bundle.unpack(file.read(), building)
        os.rename(building, folder)
    except (OSError, ValueError):
        _remove(building)
        if not os.path.isdir(folder):  # else another worker was faster
            raise
    finally:
        os.close(descriptor)


def _remove_unused(parent: str) -> None:
    folders = []
    for name in os.listdir(parent):
        with suppress(FileNotFoundError):
            # After the clock was set back the newest must not look like the oldest.
            folders.append((abs(os.stat(parent).st_mtime - os.stat(f"{parent}/{name}").st_mtime), f"{parent}/{name}"))
    for _, folder in sorted(folders)[KEPT:]:
        with suppress(OSError):  # it is in use, or gone
            descriptor = os.open(folder, os.O_RDONLY)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Renamed first: a worker that is killed here must not leave half a bundle under its name.
                os.rename(folder, gone := _beside(folder))
            finally:
                os.close(descriptor)
            _remove(gone)


def _beside(folder: str) -> str:
    return f"{os.path.dirname(folder)}/part.{os.urandom(8).hex()}"


def _remove(folder: str) -> None:
    import shutil

    shutil.rmtree(folder, ignore_errors=True)
