"""Finds the blobs that `snapshot save --blobs` and `master recover` wrote behind a snapshot, up to 0.7.

```
magic
digest, length, bytes        for each blob; a chunked one has two entries, the first with its manifest
32 zero bytes, number of blobs
```
"""

from __future__ import annotations

import struct
from collections.abc import Callable

_MAGIC = b"DEPALMA-BLOBS-01"
_ENTRY = struct.Struct("<32sQ")
_END = bytes(32)


def blobs_behind(
    read: Callable[[int, int], bytes], offset: int, size_bytes: int
) -> dict[str, list[tuple[int, int]]] | None:
    """Returns the offset and length of each blob's entries, or None if the file is cut or has something else there.

    The snapshot ends at `offset`, and the file at `size_bytes`. The bytes of the blobs are not checked.
    """
    if offset == size_bytes:
        return {}
    if read(offset, len(_MAGIC)) != _MAGIC:
        return None
    offset += len(_MAGIC)
    found: dict[str, list[tuple[int, int]]] = {}
    while offset + _ENTRY.size <= size_bytes:
        digest, length = _ENTRY.unpack(read(offset, _ENTRY.size))
        offset += _ENTRY.size
        if digest == _END:
            return found if (offset, length) == (size_bytes, len(found)) else None
        found.setdefault(digest.hex(), []).append((offset, length))
        offset += length
    return None
