"""Warns of arrays through which the processes of one machine would share their results. A call gets only a copy."""

from __future__ import annotations

import mmap
import warnings
from typing import Any

_WRITES_ARE_LOST = (
    "calls get a copy of a writable memmap or shared array, so what they write to it is lost; "
    "return their results, or make the array read-only"
)


def warn_if_shared(array: Any) -> None:
    """Warns if writes to a NumPy array would reach a file or other processes."""
    owner = array
    while (below := owner.obj if isinstance(owner, memoryview) else getattr(owner, "base", None)) is not None:
        owner = below
    if owner is not array and array.flags.writeable and _is_shared(owner):
        warnings.warn(_WRITES_ARE_LOST, stacklevel=1)


def _is_shared(owner: object) -> bool:
    if isinstance(owner, mmap.mmap):
        return "ACCESS_COPY" not in repr(owner)  # A map shows its mode in no other way.
    # An array of `multiprocessing` is one of `ctypes`, which holds the shared memory that it was made from.
    held = getattr(owner, "_objects", None)
    return isinstance(held, dict) and any(isinstance(one, memoryview) and _is_shared(one.obj) for one in held.values())
