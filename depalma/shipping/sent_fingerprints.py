"""Fingerprints of values that a worker has been sent, which change when a value is changed in place.

Unlike those of `class_changes.py`, they cover only what a pickle would send, wherever it is safe to make one. So they
are quick enough for every call, and do not take the caches of pandas for changes.
"""

from __future__ import annotations

import hashlib
import pickle
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

import cloudpickle

from depalma.shipping.class_changes import items_of
from depalma.shipping.pickle_hooks import has_unknown_hook
from depalma.shipping.standard_objects import PER_PROCESS


class Fingerprint(NamedTuple):
    """The size and hash of a value's pickle."""

    size_bytes: int
    digest: bytes


def fingerprint(value: object, most_bytes: int) -> Fingerprint | None:
    """Returns the fingerprint of a value; None if it has no pickle, or a longer one than `most_bytes`."""
    file = _HashingFile(most_bytes)
    try:
        _Fingerprinter(file, pickle.HIGHEST_PROTOCOL).dump(value)  # This protocol does not copy arrays.
    except Exception:
        return None
    return Fingerprint(file.size_bytes, file.hash.digest())


class _HashingFile:
    """Hashes what is written to it, and raises OverflowError beyond a size."""

    def __init__(self, most_bytes: int) -> None:
        self._most_bytes = most_bytes
        self.size_bytes = 0
        self.hash = hashlib.sha256()

    def write(self, data: Any, /) -> None:
        raw = pickle.PickleBuffer(data).raw()  # An array may be in Fortran's order.
        self.size_bytes += len(raw)
        if self.size_bytes > self._most_bytes:
            raise OverflowError("the value is too large")
        self.hash.update(raw)


class _Fingerprinter(cloudpickle.Pickler):  # type: ignore[misc]
    """Writes a pickle that is only compared. It leaves out the globals of functions and the attributes of classes."""

    def reducer_override(self, value: Any) -> Any:
        """Returns the reduction of a value, or NotImplemented for the usual one."""
        # Details are written as the state of an empty list, since only the state may refer back to `value`.
        kind = type(value)
        if kind is FunctionType and (value.__module__ == "__main__" or "<" in value.__qualname__):
            return list, (), (id(value), vars(value), value.__defaults__, value.__kwdefaults__, value.__closure__)
        if issubclass(kind, ModuleType | FunctionType | type) and value is not list:
            return list, (), id(value)
        if kind in PER_PROCESS:
            return list, (), getattr(value, "__dict__", None)
        if has_unknown_hook(kind):
            return list, (), (object.__getstate__(value), items_of(value))
        return NotImplemented
