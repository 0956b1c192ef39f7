"""Finds out whether a task has changed what a user's modules, or a function that came by value, hold.

It follows built-in containers and the user's own functions, classes and objects. Objects of libraries are compared
by their pickles, which leave out what they only cache.
"""

from __future__ import annotations

import _thread
import ctypes
import gc
import pickle
import sys
import time
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from enum import EnumType
from functools import cache, partial
from itertools import count
from operator import call
from types import CellType, FunctionType, MethodType, SimpleNamespace
from typing import Any

from depalma.agent.workers.harmful_hooks import WatchingPickler
from depalma.agent.workers.library_globals import changed_names, is_user_module
from depalma.agent.workers.time_budget import TimeBudget

#: Items that are compared after each task, at some 10 ns each.
_ALWAYS_ITEMS = 20_000
#: Further ones that are compared as long as there is time for it. Of containers beyond that only the length is.
_MOST_ITEMS = 2_000_000
#: The `TimeBudget` for those.
_BURST_S, _SHARE = 0.25, 0.05
#: An object that holds others counts for more among these: to note it takes microseconds, and a copy.
_ITEMS_A_HOLDER = 16
_BYTES_AN_ITEM = 64
_ITEMS_A_PICKLE = 200
_ATOMS = frozenset({str, bytes, int, float, bool, type(None), type(sys), type(len)})
_CACHED = type(cache(len))
#: Modules whose objects do not change. And random generators: put back, they would give all tasks the same numbers.
_NOT_COMPARED = (
    "builtins.", "__future__.", "_frozen_importlib", "importlib.", "typing.", "re.", "pathlib.", "logging.", "os.",
    "depalma.", "random.", "numpy.random.",
)  # fmt: skip


class ObjectBaseline:
    """The contents of everything that can be reached from `roots`."""

    def __init__(self, roots: Iterable[object], clock: Callable[[], float] = time.monotonic) -> None:
        seen: dict[int, object] = {id(each): each for each in (sys.modules, vars(sys.modules["builtins"]))}
        self._small = _Contents(roots, seen, _ALWAYS_ITEMS, 0)
        large = [seen.pop(id(each)) for each in self._small.left_out]
        self._large = _Contents(large, seen, _MOST_ITEMS, _ITEMS_A_HOLDER) if large else None
        self._budget = TimeBudget(_BURST_S, _SHARE, clock)
        self.skipped_large = False  #: the last comparison had no time for the large values

    def clear_caches(self) -> None:
        """Empties the caches of `functools.cache` and `lru_cache`."""
        for each in self._small.caches:
            each.cache_clear()

    def changed(self, *, complete: bool = False) -> str | None:
        """Returns in words something that has changed, if anything has. `complete` ignores the time budget."""
        change = self._small.changed()
        if change or self._large is None:
            return change
        self.skipped_large = False
        if complete:
            return self._large.changed()
        if self._budget.has_time():
            with self._budget.spending():
                return self._large.changed()
        self.skipped_large = True
        return None


class _Contents:
    """Copies or checksums of what can be reached from `roots` and is not `seen`, up to a number of items."""

    def __init__(self, roots: Iterable[object], seen: dict[int, object], items: int, items_a_holder: int) -> None:
        self.left_out: list[object] = []  #: too large
        self.caches: list[Any] = []
        self._dicts: list[dict[Any, Any]] = []
        self._holders: list[object] = []  #: other objects, which the garbage collector can look into
        self._readers: list[Callable[[], object]] = []
        self._left = items
        pending = deque(roots)
        while pending and self._left >= 0:
            value = pending.popleft()
            if type(value) not in _ATOMS and id(value) not in seen:
                seen[id(value)] = value
                pending.extend(self._visit(value))
                self._left -= items_a_holder
        self._copies = [each.copy() for each in self._dicts]
        self._contents = self._read()

    def _visit(self, value: Any) -> Iterable[object]:
        """Registers a value for later comparison, and returns the objects that it refers to."""
        kind = type(value)
        if issubclass(kind, (dict, list, set, deque, tuple)):
            return self._visit_container(value)
        if kind is FunctionType:
            return _parts_of_function(value)
        if issubclass(kind, type):
            return (*gc.get_referents(vars(value)), *value.__bases__) if _is_users(value) else ()
        if kind in (MethodType, partial, staticmethod, classmethod):
            return gc.get_referents(value)
        return (vars(value),) if kind is _thread._local else self._visit_object(value, kind)

    def _visit_object(self, value: Any, kind: type) -> Iterable[object]:
        """Registers an object that is no container, function or class. Returns the objects to visit next."""
        if kind is _CACHED:
            if _is_users(value):
                self.caches.append(value)
        elif kind is ContextVar:
            self._readers.append(partial(value.get, None))
        elif kind is count:
            self._readers.append(value.__repr__)
        elif kind.__name__ in ("bytearray", "array", "ndarray") and not _is_users(kind):
            self._visit_buffer(value)
        elif kind in (CellType, SimpleNamespace) or _is_users(kind):
            fields = [object.__getattribute__(value, "__dict__")] if kind.__dictoffset__ else []
            self._holders.append(value)
            return (*fields, *gc.get_referents(value))
        elif not f"{kind.__module__}.".startswith(_NOT_COMPARED):
            self._visit_library_object(value)
        return ()

    def _visit_library_object(self, value: object) -> None:
        """Registers a library's object by the checksum of its pickle, if it pickles to the same bytes twice."""
        most_bytes = self._left * _BYTES_AN_ITEM
        reader = partial(_pickle_checksum, value, most_bytes)
        size_bytes, checksum = reader(WatchingPickler)
        if size_bytes > most_bytes:
            self.left_out.append(value)
        elif checksum is not None and (size_bytes, checksum) == reader():
            self._left -= min(self._left, _ITEMS_A_PICKLE + size_bytes // _BYTES_AN_ITEM)
            self._readers.append(reader)

    def _visit_container(self, value: Any) -> Iterable[object]:
        """Registers a container and returns its items. Of one that exceeds the budget, only the length is compared."""
        base: Any = next(base for base in (dict, list, set, deque, tuple) if issubclass(type(value), base))
        length = partial(base.__len__, value)
        if length() > self._left:
            self._readers.append(length)
            self.left_out.append(value)
            return ()
        self._left -= length()
        if type(value) is dict:
            self._dicts.append(value)
            return [item for name, item in value.items() if type(name) is not str or name != "__warningregistry__"]
        if base is not tuple:
            self._holders.append(value)
        return gc.get_referents(value)

    def _visit_buffer(self, value: Any) -> None:
        """Registers an array by a copy or, if it is large, a checksum. One that exceeds the budget is left out."""
        items = getattr(value, "nbytes", sys.getsizeof(value)) // _BYTES_AN_ITEM
        if items <= self._left:
            self._left -= items
            copy = getattr(value, "tobytes", partial(bytes, value))
            self._readers.append(copy if items <= _ALWAYS_ITEMS else partial(_checksum, value))
        elif not _is_mapped(value):
            self.left_out.append(value)

    def _read(self) -> list[object]:
        return [*gc.get_referents(*self._holders), *map(call, self._readers)]

    def changed(self) -> str | None:
        """Describes one change since the copies were made; None if there is none."""
        try:
            if self._contents != self._read():
                return "the contents of a global"
            if self._dicts == self._copies:
                return None
        except Exception:  # only a value that was replaced is asked whether it is equal, and an array raises then
            return "the value of a global"
        for now, copy in zip(self._dicts, self._copies, strict=True):
            if names := changed_names(now, copy):
                return f"{copy['__name__']}.{names[0]}" if "__spec__" in copy else "the contents of a global"
        self._copies = [each.copy() for each in self._dicts]
        return None


def _is_mapped(array: object) -> bool:
    """Returns whether an array is an attachment: `WriteWatch` sees changes of those without reading them."""
    while (inner := array.obj if type(array) is memoryview else getattr(array, "base", None)) is not None:
        array = inner
    return isinstance(array, ctypes.Array)


def _checksum(buffer: Any, before: int = 0) -> int:
    try:
        return zlib.crc32(pickle.PickleBuffer(buffer).raw(), before)
    except (BufferError, ValueError):  # an array with gaps, or of dates
        return zlib.crc32(buffer.tobytes(), before)


def _pickle_checksum(
    value: object, most_bytes: int, kind: type[pickle.Pickler] = pickle.Pickler
) -> tuple[int, int | None]:
    """Returns length and checksum of a value's pickle. There is no checksum on an error, or beyond `most_bytes`."""
    size_bytes = checksum = 0

    def write(part: bytes) -> None:
        nonlocal size_bytes, checksum
        size_bytes += memoryview(part).nbytes
        if size_bytes > most_bytes:
            raise OverflowError
        checksum = _checksum(part, checksum)

    pickler = kind(SimpleNamespace(write=write), pickle.HIGHEST_PROTOCOL)
    pickler.fast = True  # without the memo, equal values give equal bytes
    try:
        pickler.dump(value)
    except Exception:  # raised by a library's code
        return size_bytes, None
    return size_bytes, checksum


def _parts_of_function(function: FunctionType) -> Iterable[object]:
    """Returns the mutable state of a user's function, including its globals if it was pickled by value."""
    came_by_value = "__spec__" not in function.__globals__
    if not (came_by_value or _is_users(function)):
        return ()
    parts = function.__defaults__, function.__kwdefaults__, function.__closure__, vars(function)
    return (*parts, function.__globals__) if came_by_value else parts


def _is_users(value: Any) -> bool:
    """Returns whether a class or function comes from a user's module or script. Enums are left out: they only cache."""
    name = getattr(value, "__module__", None)
    if not isinstance(name, str) or isinstance(value, EnumType):
        return False
    return name == "__main__" or is_user_module(getattr(sys.modules.get(name), "__dict__", {}))
