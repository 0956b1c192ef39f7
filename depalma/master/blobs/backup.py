"""The blobs that may follow the snapshot in a saved file; the digest of each is also its checksum.

magic
digest, length, bytes        for each blob; a chunked one has two entries, the first with its manifest
32 zero bytes, number of blobs
"""

from __future__ import annotations

import hashlib
import os
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from depalma.errors import DepalmaError
from depalma.model.data.digests import BadBlob, is_chunked
from depalma.model.data.manifests import Manifest, chunk_hash

MAGIC = b"DEPALMA-BLOBS-01"
_ENTRY = struct.Struct("<32sQ")
_END = bytes(32)
CHUNK_BYTES = 1 << 20


class BackupDamaged(DepalmaError):
    """The blobs in a saved file are damaged."""


class StoredBlob(NamedTuple):
    """Position and size of a blob in the file."""

    digest: str
    offset: int
    size_bytes: int
    manifest: bytes = b""  #: of a chunked blob


class BlobFile(NamedTuple):
    """A blob and the file that it is in."""

    path: Path
    blob: StoredBlob

    @classmethod
    def whole(cls, digest: str, path: Path, manifest: Path | None = None) -> BlobFile:
        """Returns a blob that has a file to itself. Errors: OSError."""
        return cls(path, StoredBlob(digest, 0, path.stat().st_size, manifest.read_bytes() if manifest else b""))


class BlobWriter:
    """Appends blobs to a file that is open for writing at its end; `finish` must be called."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._count = 0
        file.write(MAGIC)

    def add(self, digest: str, size_bytes: int, chunks: Iterable[bytes], manifest: bytes = b"") -> int:
        """Appends a blob, and returns the offset of its bytes. After an error, the file is as it was before.

        Errors: BackupDamaged if the bytes do not match the digest; those of `chunks`.
        """
        begin = self._file.tell()
        if is_chunked(digest):
            self._file.write(_ENTRY.pack(bytes.fromhex(digest), len(manifest)) + manifest)
        self._file.write(_ENTRY.pack(bytes.fromhex(digest), size_bytes))
        offset = self._file.tell()

        def written() -> Iterator[bytes]:
            for chunk in chunks:
                self._file.write(chunk)
                yield chunk

        try:
            _verify(StoredBlob(digest, offset, size_bytes, manifest), written())
        except Exception:
            self._file.truncate(self._file.seek(begin))
            raise
        self._count += 1
        return offset

    def finish(self) -> None:
        """Writes the end mark."""
        self._file.write(_ENTRY.pack(_END, self._count))


def read_blobs(file: BinaryIO, offset: int) -> Iterator[StoredBlob]:
    """Yields the position of each blob after the snapshot, which ends at `offset`; checks the structure, not the bytes.

    Errors: BackupDamaged.
    """
    size = os.fstat(file.fileno()).st_size
    if offset == size:
        return
    if os.pread(file.fileno(), len(MAGIC), offset) != MAGIC:
        raise BackupDamaged(f"there is neither an end nor a blob at byte {offset}")
    offset += len(MAGIC)
    count, manifest = 0, b""
    while True:
        entry = os.pread(file.fileno(), _ENTRY.size, offset)
        if len(entry) < _ENTRY.size:
            raise BackupDamaged("it is truncated")
        digest, length = _ENTRY.unpack(entry)
        offset += _ENTRY.size
        if digest == _END:
            break
        if offset + length > size:
            raise BackupDamaged(f"blob {digest.hex()} is truncated")
        if is_chunked(digest.hex()) and not manifest:
            manifest = os.pread(file.fileno(), length, offset)
        else:
            yield StoredBlob(digest.hex(), offset, length, manifest)
            count, manifest = count + 1, b""
        offset += length
    if (offset, length) != (size, count):
        raise BackupDamaged("its end mark does not match")


def chunks_of(file: BinaryIO, blob: StoredBlob) -> Iterator[bytes]:
    """Yields the bytes of a blob."""
    offset, end = blob.offset, blob.offset + blob.size_bytes
    while offset < end and (data := os.pread(file.fileno(), min(CHUNK_BYTES, end - offset), offset)):
        yield data
        offset += len(data)


def check(file: BinaryIO, blob: StoredBlob) -> None:
    """Returns if the bytes match the digest. Errors: BackupDamaged."""
    _verify(blob, chunks_of(file, blob))


def _verify(blob: StoredBlob, pieces: Iterator[bytes]) -> None:
    """Consumes a blob's bytes, and checks them against its digest. Errors: BackupDamaged."""
    matches = _matches_manifest if is_chunked(blob.digest) else _matches_sha256
    if not matches(blob, pieces):
        raise BackupDamaged(f"the bytes of blob {blob.digest} do not match its digest")


def _matches_sha256(blob: StoredBlob, pieces: Iterator[bytes]) -> bool:
    found, size_bytes = hashlib.sha256(), 0
    for piece in pieces:
        found.update(piece)
        size_bytes += len(piece)
    return (found.hexdigest(), size_bytes) == (blob.digest, blob.size_bytes)


def _matches_manifest(blob: StoredBlob, pieces: Iterator[bytes]) -> bool:
    """Returns whether the manifest matches the blob's digest, and the bytes match each chunk's hash in the manifest."""
    try:
        manifest = Manifest(blob.manifest, blob.digest)
    except BadBlob:
        return False
    buffer = bytearray()
    for chunk in manifest:
        while len(buffer) < chunk.size_bytes and (piece := next(pieces, b"")):
            buffer += piece
        if chunk_hash(buffer[: chunk.size_bytes]) != chunk.hash:
            return False
        del buffer[: chunk.size_bytes]
    return manifest.size_bytes == blob.size_bytes
