"""Reads and writes files that have holes."""

from __future__ import annotations

import errno
import heapq
import os
from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate
from typing import IO

#: The offset and the length of each part of a file that holds data. The last part ends where the file ends, so it is
#: empty if the file ends with a hole.
Extents = tuple[tuple[int, int], ...]

PIECE_BYTES = 1024 * 1024
_BLOCK_BYTES = 4096
_ZERO_BLOCK = bytes(_BLOCK_BYTES)
#: The extents of a file have to fit into one header. Beyond this number, the smallest holes are read as zeros.
_MOST_HOLES = 10_000
_MAX_FILE_BYTES = 2**63 - 1


def whole(size_bytes: int) -> Extents:
    """Returns the extents of a file without holes."""
    return ((0, size_bytes),)


def end_of(extents: Extents) -> int:
    """Returns the size of a file, including its holes."""
    return sum(extents[-1])


def are_in_order(extents: Extents) -> bool:
    """Returns whether untrusted extents are ascending, do not overlap, and fit into a file."""
    edges = [0, *(edge for offset, length in extents for edge in (offset, offset + length)), _MAX_FILE_BYTES]
    return bool(extents) and edges == sorted(edges)


def allocated_bytes(status: os.stat_result) -> int:
    """Returns about how many bytes of a file are not holes."""
    return min(status.st_size, status.st_blocks * 512) if hasattr(status, "st_blocks") else status.st_size


def extents_of(file: IO[bytes], size_bytes: int) -> Extents:
    """Asks the file system where an unbuffered file has data."""
    largest = heapq.nlargest(_MOST_HOLES, _holes(file, size_bytes), key=len)
    extents, offset = [], 0
    for hole in sorted(largest, key=lambda hole: hole.start):
        if hole.start > offset:
            extents.append((offset, hole.start - offset))
        offset = hole.stop
    return (*extents, (offset, size_bytes - offset))


def _holes(file: IO[bytes], size_bytes: int) -> Iterator[range]:
    """Yields the byte ranges of a file's holes; none if the system or the file system cannot locate them."""

    def find(offset: int, what: int) -> int:
        """Returns the offset of the next hole or data from `offset` on, or the file's size if there is none."""
        try:
            return min(file.seek(offset, what), size_bytes)
        except OSError as error:
            is_unsupported = what == os.SEEK_HOLE and error.errno in (errno.EINVAL, errno.ENOTSUP)
            if error.errno == errno.ENXIO or is_unsupported:  # ENXIO: there is none before the end of the file.
                return size_bytes
            raise

    stop = 0
    while hasattr(os, "SEEK_HOLE") and (start := find(stop, os.SEEK_HOLE)) < size_bytes:
        stop = find(start, os.SEEK_DATA)
        yield range(start, stop)


class FileData:
    """The extents of an open file as one sequence of bytes, which is how they are stored. Errors: OSError."""

    def __init__(self, file: IO[bytes], extents: Extents, position: int = 0) -> None:
        self.extents = extents
        self.position = position  #: in the sequence, not in the file
        self._file = file
        self._starts = list(accumulate((length for _, length in extents), initial=0))
        self.size_bytes = self._starts[-1]

    @property
    def skips_holes(self) -> bool:
        """Whether the extents omit holes, so that the file is longer than its stored bytes."""
        return self.size_bytes < end_of(self.extents)

    def read(self, size_bytes: int) -> bytes:
        """Returns the next bytes, and fewer only at the end of the extents or of the file."""
        parts = []
        for offset, length in self._advance(size_bytes):
            self._file.seek(offset)
            missing = length
            while missing and (part := self._file.read(missing)):
                parts.append(part)
                missing -= len(part)
        return b"".join(parts)

    def pieces(self) -> Iterator[bytes]:
        """Yields all bytes from the beginning."""
        self.position = 0
        while self.position < self.size_bytes and (piece := self.read(PIECE_BYTES)):
            yield piece

    def write(self, data: bytes, *, makes_holes: bool = True) -> None:
        """Writes the next bytes to a buffered file. Blocks of zeros are skipped, so the caller must set its size."""
        for offset, length in self._advance(len(data)):
            part, data = data[:length], data[length:]
            for start, stop in _without_zero_blocks(part, offset) if makes_holes else [(0, length)]:
                self._file.seek(offset + start)
                self._file.write(part[start:stop])

    def _advance(self, size_bytes: int) -> Iterator[tuple[int, int]]:
        """Moves the position on by `size_bytes`, and yields the offset and length in the file of each piece passed."""
        stop = min(self.position + size_bytes, self.size_bytes)
        while self.position < stop:
            number = bisect_right(self._starts, self.position) - 1
            length = min(stop, self._starts[number + 1]) - self.position
            yield self.extents[number][0] + self.position - self._starts[number], length
            self.position += length


def _without_zero_blocks(data: bytes, offset: int) -> Iterator[tuple[int, int]]:
    """Yields the start and stop of each run of `data` between blocks of zeros, which can stay holes.

    `data` belongs at `offset` in its file, and the blocks are aligned to the file.
    """
    run_start = start = 0
    for stop in (*range(_BLOCK_BYTES - offset % _BLOCK_BYTES, len(data), _BLOCK_BYTES), len(data)):
        if not data[start] and data.startswith(_ZERO_BLOCK[: stop - start], start):
            if run_start < start:
                yield run_start, start
            run_start = stop
        start = stop
    if run_start < len(data):
        yield run_start, len(data)
