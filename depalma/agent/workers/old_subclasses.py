"""Finds out whether `__subclasses__()` could show a task the classes of an earlier task's script.

A user's module stays imported, and its classes list every copy of a script's class that was derived from them. Python
cannot remove one from that list. So the worker is replaced, but only if some code of the user asks for the list.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from functools import cache
from weakref import WeakValueDictionary

from depalma.agent.workers.library_globals import Namespace, is_user_module
from depalma.shipping.script import Script


class OldSubclasses:
    """The classes that the scripts of ended tasks have derived from classes of the user's modules."""

    def __init__(self) -> None:
        self._by_id = WeakValueDictionary[int, type]()

    def note(self, script: Script) -> None:
        """Notes the classes of a task that ends."""
        for cls in script.classes.values():
            if any(map(_is_of_user_module, cls.__bases__)):
                self._by_id[id(cls)] = cls

    def may_be_seen(self, script: Script | None, user_modules: Iterable[Namespace]) -> bool:
        """Returns whether a task whose pickles are loaded may list a class that is not its own."""
        if not self._by_id:
            return False
        script = script or Script()
        if not script.lists_subclasses and not any(
            _lists_subclasses(each.get("__file__", "")) for each in user_modules
        ):
            return False
        return not set(map(id, script.classes.values())).issuperset(self._by_id)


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
