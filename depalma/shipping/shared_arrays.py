"""Warns of values through which the processes of one machine would share their results. A call gets only a copy."""

from __future__ import annotations

import mmap
import sys
import warnings
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

_WRITES_ARE_LOST = (
    "calls get a copy of a writable memmap or shared array, so what they write to it is lost; "
    "return their results, or make the array read-only"
)
_TENSOR_IS_COPIED = (
    "calls get a copy of a tensor that a local pool would have in shared memory; "
    "if they change it, they have to return it"
)
_SHUFFLE_LOSES_ROWS = (
    "Dask shuffles this data through temporary files, which hosts do not share; "
    'import Dask and make the executor before you group a bag, and do not choose the shuffle method "disk"'
)

#: Set while an executor pickles arguments: for `ProcessPoolExecutor`, torch would share every tensor among them.
all_tensors_are_shared = ContextVar("all_tensors_are_shared", default=False)


def warn_if_shared(value: Any) -> None:
    """Warns if writes to an array, a tensor or Dask's shuffle would reach other processes. It imports no library."""
    for kind in type(value).__mro__:
        if kind.__name__ == "ndarray" and kind.__module__ == "numpy" and _is_shared_array(value):
            warnings.warn(_WRITES_ARE_LOST, stacklevel=1)
        elif kind.__name__ == "Tensor" and kind.__module__ == "torch" and _is_shared_tensor(value):
            warnings.warn(_TENSOR_IS_COPIED, stacklevel=1)
        elif kind.__name__ == "File" and kind.__module__ == "partd.file":
            raise TypeError(_SHUFFLE_LOSES_ROWS)


def _is_shared_tensor(tensor: Any) -> bool:
    if all_tensors_are_shared.get():
        return True
    with suppress(RuntimeError, TypeError, ValueError):  # Sparse and uninitialized tensors have no storage to ask.
        return bool(tensor.device.type == "cpu" and tensor.is_shared())  # On a GPU, every tensor claims to be.
    return False


def _is_shared_array(array: Any) -> bool:
    owner = array
    ndarray = sys.modules["numpy"].ndarray  # A subclass may mean something else by `base` and `flags`.
    while (below := _viewed_by(owner, ndarray)) is not None:
        owner = below
    return owner is not array and ndarray.flags.__get__(array).writeable and _is_shared(owner)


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
