"""Tells which of many dicts have changed, without looking into them: that would take longer than a short task.

Up to Python 3.13 each dict has a version (PEP 509). From 3.12 on, the interpreter reports changes to watchers.
"""

from __future__ import annotations

import ctypes
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, Protocol


class DictChanges(Protocol):
    """Dicts by their position, in the order in which they were added. They must not be freed before this object."""

    def add(self, watched: dict[Any, Any], *, urgent: bool) -> None:
        """Adds a dict, which counts as changed at first. See `any_urgent_changed` for `urgent`."""
        ...

    def take(self) -> list[int]:
        """Returns the positions of those that may have changed since the last call, in order."""
        ...

    def any_urgent_changed(self) -> bool:
        """Returns True if an urgent dict has changed, and perhaps for others too. Cheaper than `take`."""
        ...


class DictVersions:
    """Reads the number that CPython changes with each change of a dict."""

    def __init__(self) -> None:
        self._versions: list[ctypes.c_uint64] = []
        self._urgent: list[ctypes.c_uint64] = []
        self._seen = self._urgent_seen = b""

    def add(self, watched: dict[Any, Any], *, urgent: bool) -> None:
        version = ctypes.c_uint64.from_address(id(watched) + object.__basicsize__ + ctypes.sizeof(ctypes.c_ssize_t))
        self._versions.append(version)
        if urgent:
            self._urgent.append(version)

    def take(self) -> list[int]:
        before, self._seen = self._seen, b"".join(self._versions)
        if before == self._seen:
            return []
        before = before.ljust(len(self._seen), b"\0")
        pairs = zip(memoryview(before).cast("Q"), memoryview(self._seen).cast("Q"), strict=True)
        return [at for at, (old, new) in enumerate(pairs) if old != new]

    def any_urgent_changed(self) -> bool:
        before, self._urgent_seen = self._urgent_seen, b"".join(self._urgent)
        return before != self._urgent_seen


class DictWatcher:
    """Has CPython report each change. Errors: RuntimeError if all its few watchers are taken.

    A limit: native code that changes one of the dicts while it has an exception set loses that exception, which ctypes
    then reports on stderr. The interpreter puts exceptions aside before it changes a dict.
    """

    def __init__(self) -> None:
        self._positions: dict[int, list[int]] = {}  #: by address; a module may have two names
        self._count = 0
        self._changed: list[int] = []  #: addresses
        # The callback gets an event and the address of a dict that is about to change. It must run no Python code,
        # during which another thread could use that dict. So it is made of built-in parts: `insert` takes the event
        # for a position, the cache keeps the list short, and None becomes the 0 that stands for success.
        self._note = cache(self._changed.insert)
        callback = ctypes.PYFUNCTYPE(ctypes.c_bool, ctypes.c_int, ctypes.c_void_p)(self._note)
        self._id = ctypes.pythonapi.PyDict_AddWatcher(callback)
        weakref.finalize(self, _clear_watcher, self._id, callback)

    def add(self, watched: dict[Any, Any], *, urgent: bool) -> None:
        ctypes.pythonapi.PyDict_Watch(self._id, ctypes.py_object(watched))
        self._positions.setdefault(id(watched), []).append(self._count)
        self._count += 1
        self._changed.append(id(watched))

    def take(self) -> list[int]:
        if not self._changed:
            return []
        addresses = {self._changed.pop() for _ in range(len(self._changed))}  # other threads may add some
        self._note.cache_clear()
        return sorted(at for address in addresses for at in self._positions.get(address, ()))

    def any_urgent_changed(self) -> bool:
        return bool(self._changed)


def _clear_watcher(watcher: int, _callback: Callable[..., object]) -> None:
    """The callback is an argument so that it lives as long as the interpreter may call it."""
    ctypes.pythonapi.PyDict_ClearWatcher(watcher)


class AllDicts:
    """Knows of no changes, so each dict may have one."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, watched: dict[Any, Any], *, urgent: bool) -> None:
        self._count += 1

    def take(self) -> list[int]:
        return list(range(self._count))

    def any_urgent_changed(self) -> bool:
        return True


def dict_changes() -> DictChanges:
    """Returns the best that this interpreter offers."""
    if sys.implementation.name != "cpython":
        return AllDicts()
    if sys.version_info < (3, 14):
        return DictVersions()
    with suppress(RuntimeError):
        return DictWatcher()
    return AllDicts()
