"""Writes gzip in a way that suits large files and the store.

Each block is compressed by itself, so equal blocks give equal bytes, and the store finds them among the chunks that it
has. Blocks that would hardly shrink, such as weights and images, are only copied, which is twenty times as fast. The
result is one ordinary gzip member (RFC 1952), as all releases expect. An extra field of its header has a digest of the
contents, so that two archives are compared without being read.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable
from typing import IO

BLOCK_BYTES = 1024 * 1024
DIGEST_BYTES = 32
#: Deflate, with no name and no time, and with one extra field `Dp` whose bytes follow.
_HEADER = b"\x1f\x8b\x08\x04\0\0\0\0\0\xff" + struct.pack("<H2sH", 4 + DIGEST_BYTES, b"Dp", DIGEST_BYTES)
HEAD_BYTES = len(_HEADER) + DIGEST_BYTES
_RAW_DEFLATE = -zlib.MAX_WBITS
_SAMPLE_BYTES = 8192
_WORTHWHILE_RATIO = 0.8


def digest_in(head: bytes) -> bytes:
    """Returns the digest of an archive's contents, given its first HEAD_BYTES; no bytes if it has none."""
    return head[len(_HEADER) : HEAD_BYTES] if head.startswith(_HEADER) else b""


class GzipBlocks:
    """Writes to `target`, and tells `progress` how many bytes it has taken. Errors: OSError."""

    def __init__(self, target: IO[bytes], progress: Callable[[int], object] | None, *, compress: bool) -> None:
        self._progress = progress
        self._target = target
        self._compress = compress
        self._block: list[bytes] = []
        self._size_bytes = 0
        self._written_bytes = 0  #: of these, the ones before the block
        self._checksum = 0
        self._digest_at = target.tell() + len(_HEADER)
        target.write(_HEADER + bytes(DIGEST_BYTES))
        self._offset = target.tell()

    def write(self, data: bytes) -> None:
        """Adds uncompressed bytes, and writes a block when enough have come together."""
        self._block.append(data)
        self._size_bytes += len(data)
        if self._size_bytes - self._written_bytes >= BLOCK_BYTES:
            self.end_block()

    def mark(self) -> Callable[[], None]:
        """Returns a function that rolls the output back to its present state, such as after a failed read of a file."""
        block, count = self._block, len(self._block)
        offset, size_bytes, written_bytes, checksum = (
            self._offset,
            self._size_bytes,
            self._written_bytes,
            self._checksum,
        )

        def take_back() -> None:
            """Drops all that was written since `mark` was called, both from the target and from the buffer."""
            if self._size_bytes != size_bytes:
                self._target.seek(offset)
                self._target.truncate(offset)
                self._block, self._offset, self._checksum = block[:count], offset, checksum
                self._size_bytes, self._written_bytes = size_bytes, written_bytes

        return take_back

    def end_block(self, flush: int = zlib.Z_SYNC_FLUSH) -> None:
        """Writes the buffered bytes as one block, so that later bytes are compressed independently of them."""
        block, self._block = b"".join(self._block), []
        self._checksum = zlib.crc32(block, self._checksum)
        deflate = zlib.compressobj(1 if self._shrinks(block) else 0, wbits=_RAW_DEFLATE)
        self._target.write(deflate.compress(block))
        self._target.write(deflate.flush(flush))
        self._offset, self._written_bytes = self._target.tell(), self._size_bytes
        if self._progress is not None:
            self._progress(self._size_bytes)

    def finish(self, digest: bytes) -> None:
        """Writes the last block and gzip's trailer, and puts the digest of the contents into the header."""
        self.end_block(zlib.Z_FINISH)
        self._target.write(struct.pack("<II", self._checksum, self._size_bytes % 2**32))
        end = self._target.tell()
        self._target.seek(self._digest_at)
        self._target.write(digest)
        self._target.seek(end)

    def _shrinks(self, block: bytes) -> bool:
        """Returns whether a block is worth compressing, judged by a sample from its middle."""
        middle = len(block) // 2
        sample = block[middle : middle + _SAMPLE_BYTES]
        if not self._compress:
            return not any(sample)  # Runs of zeros are compressed in any case, because they arrive as holes.
        return len(zlib.compress(sample, 1)) < _WORTHWHILE_RATIO * len(sample)
