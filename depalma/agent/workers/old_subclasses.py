"""Keeps the classes of an earlier task's script out of `__subclasses__()`.

A user's module stays imported, and its classes list every copy of a script's class that was derived from them, until
that copy is freed. This takes a garbage collection, so it is done only if some code of the user asks for the list.

Passing a loaded call on to a new worker would be surer, but its imports and its unpickling would then run twice.
"""

from __future__ import annotations

import gc
import sys
from functools import cache
from weakref import WeakValueDictionary

from depalma.agent.workers.library_globals import LibraryGlobals, is_user_module
from depalma.shipping import loaded_functions, script_classes
from depalma.shipping.script import Script


class OldSubclasses:
    """The classes that the scripts of ended tasks have derived from classes of the user's modules."""

    def __init__(self, libraries: LibraryGlobals) -> None:
        self._libraries = libraries
        self._by_id = WeakValueDictionary[int, type]()
        self._are_listed = False  #: by some code that this worker has loaded
        self._are_held = False  #: a collection has failed, as when `typing` caches a class, so no more are tried

    def note(self, script: Script) -> None:
        """Notes the classes of a task that ends."""
        self._are_listed |= script.lists_subclasses
        for cls in script.classes.values():
            if any(map(_is_of_user_module, cls.__bases__)):
                self._by_id[id(cls)] = cls

    def free_young(self) -> None:
        """Before a task is loaded, frees the classes of a short call's arguments, which spares a full collection."""
        if self._by_id and self._may_be_listed(None):
            gc.collect(generation=1)

    def free(self, script: Script | None) -> list[str]:
        """Frees the classes that are not this script's, if they may be listed. Returns the names of those that stay."""
        if not self._by_id or not self._may_be_listed(script):
            return []
        if not self._are_held and self._others(script):
            loaded_functions.forget_others(script, set(self._by_id))
            script_classes.forget_notes()
            gc.collect()
        remaining = self._others(script)
        self._are_held = bool(remaining)
        return remaining

    def _may_be_listed(self, script: Script | None) -> bool:
        if self._are_listed or (script is not None and script.lists_subclasses):
            return True
        return any(_lists_subclasses(module.get("__file__", "")) for module in self._libraries.of_users)

    def _others(self, script: Script | None) -> list[str]:
        own = set(map(id, script.classes.values())) if script is not None else set()
        return [cls.__qualname__ for key, cls in self._by_id.items() if key not in own]


def _is_of_user_module(cls: type) -> bool:
    module = str(cls.__module__)
    return module != "__main__" and is_user_module(getattr(sys.modules.get(module), "__dict__", {}))


@cache
def _lists_subclasses(path: str) -> bool:
    try:
        with open(path, "rb") as file:
            return b"__subclasses__" in file.read()
    except OSError:
        return False
