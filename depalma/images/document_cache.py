"""Keeps the manifests and configurations of images on the disk. Docker Hub counts each manifest as a pull."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from depalma.images.manifests import digest_of
from depalma.images.references import Reference
from depalma.model.images import fingerprint

_MAX_BYTES = 64 << 20
_MAX_DOCUMENTS = 3000


class DocumentCache:
    """A cache of documents by repository and digest, so none is ever stale. An error of the disk is a cache miss."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get(self, reference: Reference, digest: str) -> bytes | None:
        """Returns a cached document if it matches its digest, and marks it as recently used; otherwise None."""
        path = self._path(reference, digest)
        with suppress(OSError):
            data = path.read_bytes()
            if digest_of(data) == digest:
                os.utime(path)
                return data
        return None

    def put(self, reference: Reference, data: bytes) -> None:
        """Stores a document, and evicts the least recently used ones if the cache is full."""
        with suppress(OSError):
            for directory in (self._directory.parent, self._directory):  # `parents` alone would ignore the mode.
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path(reference, digest_of(data)).write_bytes(data)
            newest_first = sorted(os.scandir(self._directory), key=lambda entry: -entry.stat().st_mtime_ns)
            total_bytes = 0
            for number, entry in enumerate(newest_first):
                total_bytes += entry.stat().st_size
                if number >= _MAX_DOCUMENTS or total_bytes > _MAX_BYTES:
                    os.unlink(entry)

    def _path(self, reference: Reference, digest: str) -> Path:
        """Returns the file in which the document with this digest is cached for the image's repository."""
        # Access is granted by repository, so a digest that another repository names must not find the document.
        return self._directory / fingerprint(reference.registry, reference.repository, digest)
