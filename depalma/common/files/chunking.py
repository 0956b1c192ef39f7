"""Cuts bytes into chunks at places that their content decides, so that an insertion changes only the chunks near it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import IO, TYPE_CHECKING

from depalma.model.data.manifests import MAX_CHUNK_BYTES, MAX_CHUNKS, Bytes, Manifest, chunk_hash

if TYPE_CHECKING:
    from pyfastcdc import FastCDC

_AVERAGE_BYTES = 256 * 1024


def _chunker(size_bytes: int) -> FastCDC:
    """Returns the content-defined chunker for a blob of this size. Very large blobs get larger chunks."""
    from pyfastcdc import FastCDC  # takes 30 ms, and most commands never need it

    if size_bytes > _AVERAGE_BYTES * MAX_CHUNKS // 16:  # 30 GiB, beyond which the manifest would become large
        return FastCDC(MAX_CHUNK_BYTES, max_size=MAX_CHUNK_BYTES)
    return FastCDC(_AVERAGE_BYTES)


def cut(stream: IO[bytes], size_bytes: int = 0) -> Iterator[memoryview]:
    """Yields the chunks of a stream; each is valid until the next is asked for. `size_bytes`: the total, if known."""
    for chunk in _chunker(size_bytes).cut_stream(stream):
        yield chunk.data


def manifest_of(source: Bytes | IO[bytes]) -> Manifest:
    """Returns the manifest of bytes, or of a whole file."""
    chunks: Iterator[memoryview]
    if isinstance(source, Bytes):
        view = memoryview(source).cast("B")
        chunks = (chunk.data for chunk in _chunker(len(view)).cut_buf(view))
    else:
        size_bytes = source.seek(0, os.SEEK_END)
        source.seek(0)
        chunks = cut(source, size_bytes)
    return Manifest.of((chunk_hash(chunk), len(chunk)) for chunk in chunks)
