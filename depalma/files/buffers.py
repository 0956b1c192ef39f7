"""Allocates and reuses the memory buffers of large transfers."""

from __future__ import annotations

import contextlib
import math
import mmap
import sys
from collections import deque

from depalma.model.manifests import BATCH_BYTES, Bytes

_HUGE_PAGE_BYTES = 2 * 1024 * 1024
#: Enough for four transfers at full speed.
_MOST_SPARE_BUFFERS = 8
#: The allocator itself uses smaller pieces of memory again.
_REUSED_FROM_BYTES = 256 * 1024


class _BatchBuffer(bytearray):
    """Memory for one batch of chunks, which `recycle` recognises by this class."""


_spare: deque[_BatchBuffer] = deque(maxlen=_MOST_SPARE_BUFFERS)


def batch_buffer(size_bytes: int) -> memoryview:
    """Returns a buffer with arbitrary contents for a batch of chunks, from the pool that `recycle` fills.

    Getting fresh pages costs more than receiving into them, so buffers are reused.
    """
    if not _REUSED_FROM_BYTES <= size_bytes <= BATCH_BYTES:
        return memoryview(bytearray(size_bytes))
    try:
        return memoryview(_spare.pop())[:size_bytes]
    except IndexError:
        return memoryview(_BatchBuffer(BATCH_BYTES))[:size_bytes]


def recycle(data: Bytes) -> None:
    """Returns a buffer to the pool if it came from `batch_buffer`, and ignores any other.

    Call it only after a success. After an error or a cancellation, a thread may still be reading the memory.
    """
    if isinstance(data, memoryview) and isinstance(data.obj, _BatchBuffer):
        _spare.append(data.obj)
        data.release()


def new_buffer(size_bytes: int) -> memoryview:
    """Returns writable memory, in huge pages if possible. Small pages cost more to get than to fill."""
    if sys.platform != "linux" or size_bytes < _HUGE_PAGE_BYTES:
        return memoryview(bytearray(size_bytes))
    pages = size_bytes / _HUGE_PAGE_BYTES
    memory = mmap.mmap(-1, math.ceil(pages) * _HUGE_PAGE_BYTES, access=mmap.ACCESS_COPY)
    with contextlib.suppress(OSError, AttributeError):  # the kernel, or this Python, was built without them
        memory.madvise(mmap.MADV_HUGEPAGE, 0, round(pages) * _HUGE_PAGE_BYTES)
    return memoryview(memory)[:size_bytes]
