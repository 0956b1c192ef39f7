"""In a worker: reads attachments without copying them, so that the slots of a host share their memory."""

from __future__ import annotations

import ctypes
import io
import mmap
import os
import pickle
import weakref
from collections import deque
from collections.abc import Iterable
from typing import Any

# Not `mmap.mmap`, which before Python 3.13 keeps a descriptor open for each array: a model may have thousands.
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
_libc.mmap.restype = ctypes.c_void_p
_libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_MAP_FAILED = ctypes.c_void_p(-1).value


def private_view(path: str) -> memoryview:
    """Returns the bytes of a file, mapped copy-on-write: nobody else sees what is written to them. Errors: OSError."""
    with open(path, "rb") as file:
        size_bytes = os.fstat(file.fileno()).st_size
        address = _libc.mmap(None, size_bytes, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE, file.fileno(), 0)
    if address == _MAP_FAILED:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path)
    memory = (ctypes.c_ubyte * size_bytes).from_address(address)
    weakref.finalize(memory, _libc.munmap, address, size_bytes).atexit = False
    return memoryview(memory).cast("B")


def unpickle(pieces: Iterable[bytes | tuple[str, int, int]], buffers: list[memoryview]) -> Any:
    """Returns the value of a pickle made of bytes and of ranges of files: path, begin and end."""
    views = (memoryview(one) if isinstance(one, bytes) else private_view(one[0])[one[1] : one[2]] for one in pieces)
    with io.BufferedReader(_Joined(views), 65_536) as stream:
        return pickle.load(stream, buffers=buffers)


class _Joined(io.RawIOBase):
    """Reads several views as one stream."""

    def __init__(self, views: Iterable[memoryview]) -> None:
        self._views = deque(view for view in views if len(view))

    def readable(self) -> bool:
        return True

    def readinto(self, target: Any) -> int:
        if not self._views:
            return 0
        view = self._views.popleft()
        count = min(len(view), len(target))
        target[:count] = view[:count]
        if count < len(view):
            self._views.appendleft(view[count:])
        return count
