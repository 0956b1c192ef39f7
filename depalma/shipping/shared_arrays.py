"""Values through which the processes of one machine would share their results. A call gets only a copy."""

from __future__ import annotations

import mmap
import operator
import sys
from typing import Any

from depalma.shipping.rebuilding import Applied

SHUFFLE_LOSES_ROWS = (
    "Dask shuffles this data through temporary files, which hosts do not share; "
    'make the executor before you group a bag, and do not choose the shuffle method "disk"'
)


class _Copy:
    """Is unpickled as the copy of an array that pickle itself would make."""

    def __init__(self, array: Any) -> None:
        self._array = array

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self._array.__reduce_ex__(protocol)


def reduce_shared(value: Any) -> tuple[Any, ...] | None:
    """Returns the reduction of a memory map or a shared array to a read-only copy; None for any other value.

    So a write raises, and is not lost in silence. No library is imported. Errors: TypeError for Dask's shuffle files.
    """
    for kind in type(value).__mro__:
        if kind.__name__ == "ndarray" and kind.__module__ == "numpy" and _is_shared_array(value):
            copy = _Copy(value)
            return operator.getitem, ([copy, Applied(operator.methodcaller("setflags", write=False), copy)], 0)
        if kind.__name__ == "File" and kind.__module__ == "partd.file":
            raise TypeError(SHUFFLE_LOSES_ROWS)
    return None


def _is_shared_array(array: Any) -> bool:
    owner = array
    ndarray = sys.modules["numpy"].ndarray  # A subclass may mean something else by `base`.
    while (below := _viewed_by(owner, ndarray)) is not None:
        owner = below
    return owner is not array and _is_shared(owner)


def _viewed_by(view: Any, ndarray: Any) -> Any:
    if isinstance(view, ndarray):
        return ndarray.base.__get__(view)
    return view.obj if isinstance(view, memoryview) else getattr(view, "base", None)


def _is_shared(owner: object) -> bool:
    if isinstance(owner, mmap.mmap):
        return "ACCESS_COPY" not in repr(owner)  # A map shows its mode in no other way.
    # An array of `multiprocessing` is one of `ctypes`, which holds the shared memory that it was made from.
    held = getattr(owner, "_objects", None)
    return isinstance(held, dict) and any(isinstance(one, memoryview) and _is_shared(one.obj) for one in held.values())
