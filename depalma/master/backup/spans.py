"""Where the bytes of a backup's file are: in a file of their own, or within a saved file, which is never unpacked."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from depalma.master.blobs.attached import table_in_file
from depalma.model.data.attachments import Table

_PIECE_BYTES = 1 << 20


class Span(NamedTuple):
    """A range of bytes in a file. Errors of all methods: OSError."""

    path: Path
    offset: int
    size_bytes: int

    @classmethod
    def whole(cls, path: Path) -> Span:
        return cls(path, 0, path.stat().st_size)

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Returns the bytes from this offset within the span, and fewer at its end."""
        with self.path.open("rb", buffering=0) as file:
            return os.pread(file.fileno(), max(0, min(size_bytes, self.size_bytes - offset)), self.offset + offset)

    def pieces(self) -> Iterator[bytes]:
        for offset in range(0, self.size_bytes, _PIECE_BYTES):
            yield self.read(offset, _PIECE_BYTES)

    def read_bytes(self) -> bytes:
        return b"".join(self.pieces())

    def sha256(self) -> str:
        found = hashlib.sha256()
        for piece in self.pieces():
            found.update(piece)
        return found.hexdigest()

    def table(self) -> Table:
        """Returns the attachments that the blob with these bytes names."""
        with self.path.open("rb") as file:
            return table_in_file(file, self.offset)


class Blob(NamedTuple):
    """A blob of a backup."""

    data: Span
    manifest: Span | None = None  #: of a chunked one
