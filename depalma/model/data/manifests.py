"""Manifests: the lists of chunks that large blobs consist of (docs/adr/0042). [pure]

A *plain* blob is named by the SHA-256 of its bytes. A *chunked* blob is named by the BLAKE3 hash of its manifest, which
has the hash and the size of each chunk. So each chunk can be verified by itself, whoever has sent it.
"""

from __future__ import annotations

import re
import struct
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterable, Iterator
from itertools import accumulate
from typing import NamedTuple

from blake3 import blake3

from depalma.model.data.digests import CHUNKED_SUFFIX, BadBlob, is_chunked
from depalma.model.jobs import Payload

__all__ = ["Chunk", "Manifest", "chunk_hash", "is_chunked"]

Bytes = bytes | bytearray | memoryview

#: Smaller blobs stay plain, because one request is then cheaper than three.
CHUNKED_FROM_BYTES = 1024 * 1024
MAX_CHUNK_BYTES = 4 * 1024 * 1024
MAX_CHUNKS = 2_000_000
#: The most that one request carries. The number of chunks is limited so that their numbers fit into a URL.
BATCH_BYTES = MAX_CHUNK_BYTES
BATCH_CHUNKS = 500

_MAGIC = b"DPM1"
_ENTRY = struct.Struct("<32sI")
MAX_MANIFEST_BYTES = len(_MAGIC) + MAX_CHUNKS * _ENTRY.size
_NUMBERS = re.compile(r"[0-9]{1,7}(,[0-9]{1,7})*")


class Chunk(NamedTuple):
    """A part of a blob."""

    hash: bytes
    offset: int
    size_bytes: int


def chunk_hash(data: Bytes) -> bytes:
    """Returns the BLAKE3 hash by which a manifest identifies a chunk."""
    return blake3(data).digest()


class Manifest:
    """The chunks of a blob, numbered from 0. They stay packed, since there may be millions."""

    def __init__(self, encoded: bytes, digest: str = "") -> None:
        """Parses and validates an encoded manifest. Errors: BadBlob if it is malformed, or does not have `digest`."""
        self.encoded = encoded
        self.digest = blake3(encoded).hexdigest()[: -len(CHUNKED_SUFFIX)] + CHUNKED_SUFFIX
        if digest and digest != self.digest:
            raise BadBlob(f"the manifest has the digest {self.digest}, not {digest}")
        if len(encoded) > MAX_MANIFEST_BYTES:
            raise BadBlob(f"a blob may have at most {MAX_CHUNKS:,} chunks", code="too_large")
        entries = memoryview(encoded)[len(_MAGIC) :]
        if not encoded.startswith(_MAGIC) or len(entries) % _ENTRY.size:
            raise BadBlob(f"a manifest is {_MAGIC.decode()}, followed by {_ENTRY.size} bytes for each chunk")
        sizes = array("I", (size for _, size in _ENTRY.iter_unpack(entries)))
        if sizes and (min(sizes) == 0 or max(sizes) > MAX_CHUNK_BYTES):
            raise BadBlob(f"a chunk must have between 1 and {MAX_CHUNK_BYTES} bytes")
        self._offsets = array("Q", accumulate(sizes, initial=0))
        self.size_bytes = self._offsets[-1]

    @classmethod
    def of(cls, chunks: Iterable[tuple[bytes, int]]) -> Manifest:
        """Returns the manifest of chunks, each given by its hash and its size. Errors: BadBlob."""
        encoded = bytearray(_MAGIC)
        for name, size_bytes in chunks:
            encoded += _ENTRY.pack(name, size_bytes)
        return cls(bytes(encoded))

    @property
    def payload(self) -> Payload:
        """How the log refers to the blob."""
        return Payload(digest=self.digest, size_bytes=self.size_bytes)

    def __len__(self) -> int:
        return len(self._offsets) - 1

    def __getitem__(self, number: int) -> Chunk:
        if not 0 <= number < len(self):
            raise IndexError(f"there is no chunk {number} among {len(self)}")
        name, size_bytes = _ENTRY.unpack_from(self.encoded, len(_MAGIC) + number * _ENTRY.size)
        return Chunk(name, self._offsets[number], size_bytes)

    def __iter__(self) -> Iterator[Chunk]:
        return map(self.__getitem__, range(len(self)))

    def offsets_of(self, hashes: Container[bytes]) -> dict[bytes, int]:
        """Returns the offset in this blob of each chunk whose hash is among `hashes`."""
        entries = _ENTRY.iter_unpack(memoryview(self.encoded)[len(_MAGIC) :])
        return {name: offset for (name, _), offset in zip(entries, self._offsets, strict=False) if name in hashes}

    def size_of(self, numbers: Iterable[int]) -> int:
        """Returns how many bytes these chunks have together."""
        return sum(self._offsets[number + 1] - self._offsets[number] for number in numbers)

    def covering(self, begin: int, end: int) -> range:
        """Returns the numbers of the chunks that hold the bytes from `begin` up to, but without, `end`."""
        return range(bisect_right(self._offsets, begin) - 1, bisect_left(self._offsets, end))

    def batches(self, numbers: Iterable[int], most_bytes: int = BATCH_BYTES) -> Iterator[list[int]]:
        """Divides chunks into groups that each fit into one request. Only a single chunk may exceed `most_bytes`."""
        batch: list[int] = []
        batch_bytes = 0
        for number in numbers:
            size_bytes = self._offsets[number + 1] - self._offsets[number]
            if (batch and batch_bytes + size_bytes > most_bytes) or len(batch) == BATCH_CHUNKS:
                yield batch
                batch, batch_bytes = [], 0
            batch.append(number)
            batch_bytes += size_bytes
        if batch:
            yield batch

    def check_batch(self, numbers: list[int]) -> None:
        """Checks that these chunks exist and fit into one request. Errors: BadBlob."""
        if not all(0 <= number < len(self) for number in numbers):
            raise BadBlob(f"blob {self.digest[:12]} has only {len(self)} chunks, numbered from 0", code="bad_field")
        if len(numbers) > BATCH_CHUNKS or self.size_of(numbers) > BATCH_BYTES:
            raise BadBlob(f"a request may carry {BATCH_CHUNKS} chunks and {BATCH_BYTES} bytes", code="too_large")

    def verified(self, numbers: list[int], data: Bytes) -> list[tuple[Chunk, memoryview]]:
        """Splits the bytes of a batch into its chunks. Errors: BadBlob if they are not exactly these chunks."""
        self.check_batch(numbers)
        if len(data) != self.size_of(numbers):
            raise BadBlob(f"these chunks of {self.digest[:12]} have {self.size_of(numbers)} bytes, not {len(data)}")
        parts = []
        rest = memoryview(data)
        for number in numbers:
            chunk = self[number]
            part, rest = rest[: chunk.size_bytes], rest[chunk.size_bytes :]
            if chunk_hash(part) != chunk.hash:
                raise BadBlob(f"chunk {number} of blob {self.digest[:12]} does not match its hash")
            parts.append((chunk, part))
        return parts


def format_numbers(numbers: Iterable[int]) -> str:
    """Returns the numbers of chunks as they stand in a URL."""
    return ",".join(map(str, numbers))


def parse_numbers(text: str) -> list[int]:
    """Parses the numbers of chunks in a URL, such as `0,1,5`. Errors: BadBlob."""
    if not _NUMBERS.fullmatch(text):
        raise BadBlob(f"numbers: {text[:40]!r} given; allowed: numbers of chunks, such as 0,1,5", code="bad_field")
    return [int(number) for number in text.split(",")]
