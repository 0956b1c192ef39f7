"""The versions of the globals and class attributes in a pickle, by which a worker tells what the caller has changed.

Python reports no change in place, so a version is the hash of the value's own pickle. That leaves out the globals of
functions and the attributes of classes, which have versions of their own. What a worker does with them is in
`script.py`.
"""

from __future__ import annotations

import enum
import hashlib
import io
import logging
import marshal
import os
import pickle
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any

import cloudpickle

from depalma.shipping import by_value, script, script_classes, standard_objects
from depalma.shipping.large_data import LARGE_BYTES, recent
from depalma.shipping.rebuilding import Applied, step
from depalma.shipping.script import Slot, Versions
from depalma.shipping.standard_objects import Reduction

ReduceFirst = Callable[[object], Reduction | None]
_DIGEST_BYTES = 16
_SCALARS = frozenset({type(None), bool, int, float})
#: A worker has one of each of these, whichever pickle names it.
_NOT_COPIED = (ModuleType, FunctionType, BuiltinFunctionType, MappingProxyType, enum.Enum, logging.Logger)
#: A pickler of this size has met some 20,000 objects, and searching them takes ten times as long as pickling them.
_MOST_MEMO_BYTES = 1 << 20
_RECENT = 16
#: By the pickle. An executor pickles its function at each `submit`, and mostly gets the same bytes.
_recent_prefixes: dict[tuple[bytes, bytes], bytes] = {}
#: A part of every version. With a new one, all globals count as changed, as they do for each `Parallel` of joblib.
edition: ContextVar[bytes] = ContextVar("edition", default=b"")


def prefix_for(data: bytes, values: dict[Slot, object], reduce_first: ReduceFirst) -> bytes:
    """Returns what has to stand before the pickle `data`, which holds these values, to give a worker their versions."""
    key = data, edition.get()
    prefix = _recent_prefixes.get(key)
    if prefix is None:
        if len(_recent_prefixes) >= _RECENT:
            _recent_prefixes.clear()
        prefix = _recent_prefixes[key] = as_prefix(_versions_of(values, reduce_first))
    return prefix


def as_prefix(versions: Versions) -> bytes:
    """Returns opcodes that hand the versions to a worker, and leave nothing behind for the pickle that follows."""
    table = marshal.dumps(tuple(versions), 2)  # Later formats depend on the counts of references.
    return b"".join((_CALL, pickle.BINBYTES, len(table).to_bytes(4, "little"), table, _END_OF_CALL))


def _pickle_of_step() -> bytes:
    """Returns opcodes that put the step on the stack. They do not use the memo, whose entries count from 0."""
    file = io.BytesIO()
    pickler = pickle.Pickler(file, 5)
    pickler.fast = True
    pickler.dump(Applied(tuple.__getitem__, (step("versions", len),), 0))
    return file.getvalue()[:-1] + pickle.NONE + pickle.POP  # The first of these takes the place of STOP in its frame.


_CALL, _END_OF_CALL = _pickle_of_step(), pickle.TUPLE1 + pickle.REDUCE + pickle.POP


def _versions_of(values: dict[Slot, object], reduce_first: ReduceFirst) -> Versions:
    """Returns the versions of these values, and the groups of those that share an object."""
    by_slot: dict[Slot, bytes] = {}
    hashers: dict[Slot, _Hasher] = {}  # They keep temporary objects alive, so that no `id` is used twice.
    for slot, value in values.items():
        if (version := _quick_version(slot[1], value)) is None:
            hasher = hashers[slot] = _Hasher()
            hasher.reduce_first = reduce_first
            version = hasher.version_of(value)
        by_slot[slot] = version if version == script.ABSENT else version + edition.get()
    return Versions(script.file_name(), by_slot, _sharing(hashers) if len(hashers) > 1 else [], is_of_caller=True)


def _quick_version(name: str, value: object) -> bytes | None:
    """Returns the version of a value that needs no pickler of its own; None for any other."""
    if value is by_value.MISSING:
        return script.ABSENT
    if type(value) in _SCALARS or (type(value) is str and len(value) < _DIGEST_BYTES):
        return pickle.dumps(value, 3)
    if type(value) is FunctionType and (owner := by_value.owner_of(value.__globals__)) is not None:
        parts = value.__defaults__, value.__kwdefaults__, value.__closure__, vars(value)
        if not any(parts):
            annotations = getattr(getattr(value, "__annotate__", None), "__code__", None)
            return b"%x %x %a" % (
                _digest_of_code(value.__code__),
                _digest_of_code(annotations) if annotations else 0,
                owner,
            )
    # Each call with a dataclass brings a dozen special attributes, which programs replace but do not change in place.
    is_special = name.startswith("__") and name.endswith("__") and name != "__annotations__"  # That may be a new dict.
    return b"at %x" % id(value) if is_special else None


def _sharing(hashers: dict[Slot, _Hasher]) -> list[list[Slot]]:
    """Returns the groups of slots that are connected by objects which their values have in common."""
    if any(sys.getsizeof(hasher) > _MOST_MEMO_BYTES for hasher in hashers.values()):
        return [list(hashers)]  # Too large a group only costs a worker some comparisons.
    groups: dict[Slot, list[Slot]] = {slot: [slot] for slot in hashers}
    first_holders: dict[int, Slot] = {}
    for slot, hasher in hashers.items():
        met = hasher.memo.copy()  # By `id`, it has each object that was written.
        for key in met.keys() & first_holders.keys():
            group, other, value = groups[slot], groups[first_holders[key]], met.pop(key)[1]
            if group is not other and not isinstance(value, _NOT_COPIED) and script.has_identity(value):
                other += group
                groups |= dict.fromkeys(group, other)
        first_holders |= dict.fromkeys(met, slot)
    return [group for slot, group in groups.items() if len(group) > 1 and group[0] == slot]


@lru_cache(maxsize=1024)
def _digest_of_code(code: CodeType) -> int:
    data = marshal.dumps(_without_slices(code.replace(co_filename="")), 2)
    return int.from_bytes(hashlib.sha256(data).digest()[:_DIGEST_BYTES])


def _without_slices(constant: Any) -> Any:
    """Returns a constant with lists for its slices, as in `x[1:]`. Only the later formats of `marshal` have slices."""
    if type(constant) is CodeType:
        return constant.replace(co_consts=_without_slices(constant.co_consts))
    if type(constant) is slice:
        return [constant.start, constant.stop, constant.step]
    return tuple(map(_without_slices, constant)) if type(constant) is tuple else constant


class _HashingFile:
    """Hashes what is written to it."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()

    def write(self, data: Any, /) -> None:
        view = pickle.PickleBuffer(data).raw()  # An array may be in Fortran's order.
        # The pickle itself has just made an attachment of large data, and finding that is faster than hashing.
        self.hash.update(recent.blob_of(view).digest.encode() if len(view) >= LARGE_BYTES else view)


class _Hasher(by_value.Pickler):
    """Writes a pickle that is only hashed."""

    def __init__(self) -> None:
        self._file = _HashingFile()
        super().__init__(self._file, 5)

    def version_of(self, value: object) -> bytes:
        """Returns the version of a value. One that cannot be pickled a second time counts as changed."""
        try:
            self.dump(value)
        except Exception:
            return os.urandom(_DIGEST_BYTES)
        return self._file.hash.digest()[:_DIGEST_BYTES]

    def reducer_override(self, value: Any) -> Any:
        """Returns the reduction of a value, or NotImplemented for the usual one."""
        # Details are written as the state of an empty tuple, since only the state may refer back to `value`.
        kind = type(value)
        if value is tuple:
            return NotImplemented
        if kind is FunctionType:
            return self._reduce_function_alone(value)
        if issubclass(kind, type):
            return tuple, (), script_classes.id_of(value) or f"{value.__module__}.{value.__qualname__}"
        self._allow_per_process([value])
        return super().reducer_override(value)

    def _reduce_function_alone(self, function: FunctionType) -> Any:
        """Returns what a function consists of, without the globals that have versions of their own."""
        if standard_objects.is_importable(function) and not cloudpickle.list_registry_pickle_by_value():
            return tuple, (), f"{function.__module__}.{function.__qualname__}"
        owner = by_value.owner_of(function.__globals__)
        if owner is None:
            return super().reducer_override(function)
        parts = function.__defaults__, function.__kwdefaults__, function.__closure__, vars(function) or None
        return tuple, (), (owner, _digest_of_code(function.__code__), *parts)
