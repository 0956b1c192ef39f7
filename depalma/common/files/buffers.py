"""Allocates and reuses the memory buffers of large transfers."""

from __future__ import annotations

import contextlib
import math
import mmap
import sys

from depalma.model.data.manifests import BATCH_BYTES

_HUGE_PAGE_BYTES = 2 * 1024 * 1024
#: Parameters of glibc's `mallopt`.
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


def reuse_freed_memory() -> None:
    """Makes the C library of a daemon keep the memory of a few batches of chunks, and use it for the next ones.

    Each batch passes through buffers of TLS, of aiohttp and of our own. By default glibc returns these to the kernel
    at once, and getting fresh pages costs more than filling them. Call this before the first thread starts.
    """
    import ctypes  # Clients do without it.

    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, 2 * BATCH_BYTES)
        mallopt(_M_TRIM_THRESHOLD, 8 * BATCH_BYTES)
        mallopt(_M_ARENA_MAX, 1)  # Otherwise each thread would keep that much.


def new_buffer(size_bytes: int) -> memoryview:
    """Returns writable memory, in huge pages if possible. Small pages cost more to get than to fill."""
    if sys.platform != "linux" or size_bytes < _HUGE_PAGE_BYTES:
        return memoryview(bytearray(size_bytes))
    pages = size_bytes / _HUGE_PAGE_BYTES
    memory = mmap.mmap(-1, math.ceil(pages) * _HUGE_PAGE_BYTES, access=mmap.ACCESS_COPY)
    with contextlib.suppress(OSError, AttributeError):  # the kernel, or this Python, was built without them
        memory.madvise(mmap.MADV_HUGEPAGE, 0, round(pages) * _HUGE_PAGE_BYTES)
    return memoryview(memory)[:size_bytes]
