"""Memory for large transfers."""

from __future__ import annotations

import contextlib
import math
import mmap
import sys

_HUGE_PAGE_BYTES = 2 * 1024 * 1024


def new_buffer(size_bytes: int) -> memoryview:
    """Returns writable memory, in huge pages if possible. Small pages cost more to get than to fill."""
    if sys.platform != "linux" or size_bytes < _HUGE_PAGE_BYTES:
        return memoryview(bytearray(size_bytes))
    pages = size_bytes / _HUGE_PAGE_BYTES
    memory = mmap.mmap(-1, math.ceil(pages) * _HUGE_PAGE_BYTES, flags=mmap.MAP_PRIVATE)
    with contextlib.suppress(OSError, AttributeError):  # the kernel, or this Python, was built without them
        memory.madvise(mmap.MADV_HUGEPAGE, 0, round(pages) * _HUGE_PAGE_BYTES)
    return memoryview(memory)[:size_bytes]
