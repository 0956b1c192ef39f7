"""In a worker: tells whether two copies of one of the caller's values are still alike."""

from __future__ import annotations

import hashlib
import pickle
from types import FunctionType, SimpleNamespace
from typing import Any

import cloudpickle


def are_equal(one: object, other: object) -> bool:
    """Returns whether two values have the same pickle; False if either has none."""
    try:
        return digest(one) == digest(other)
    except Exception:
        return False


def digest(value: object) -> bytes:
    """Returns a hash of a value's pickle, which is valid in this process. Errors: whatever pickling raises."""
    hashed = hashlib.sha256()
    _Pickler(SimpleNamespace(write=lambda data: hashed.update(pickle.PickleBuffer(data).raw())), 5).dump(value)
    return hashed.digest()


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Leaves out what the copies have in common: their classes, and the globals of their functions."""

    def reducer_override(self, value: Any) -> Any:
        """Returns the reduction of a value, or NotImplemented for the usual one."""
        # Details are written as the state of an empty tuple, since only the state may refer back to `value`.
        if type(value) is FunctionType:
            return tuple, (), (hash(value.__code__), value.__defaults__, value.__closure__, vars(value))
        return (tuple, (), id(value)) if issubclass(type(value), type) and value is not tuple else NotImplemented
