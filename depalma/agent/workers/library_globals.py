"""Finds out whether a task has patched a module of an installed library, or `sys.modules`.

What a library does to its own globals (a cache, a lazy start) is its business: that is what keeps it warm.
"""

from __future__ import annotations

import gc
import os
import re
import sys
import types
from functools import cache
from typing import Any

Namespace = dict[str, Any]

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + "/"
_MISSING = object()
#: From Python 3.15 on: what a name stands for until its `lazy import` is carried out.
_LazyImport: Any = getattr(types, "LazyImportType", None)
#: Their globals change by what the worker itself does.
_UNWATCHED = ("depalma.", "importlib._bootstrap.", "_frozen_importlib.")


def is_user_module(namespace: Namespace) -> bool:
    """Returns whether these are the globals of a user's module, and not of something installed."""
    file = namespace.get("__file__")
    if not isinstance(file, str) or f"{namespace.get('__name__')}.".startswith(("depalma.", "__main__.")):
        return False
    return not (file.startswith(_STANDARD_LIBRARY) or "/site-packages/" in file or "/dist-packages/" in file)


def changed_names(namespace: dict[Any, Any], copy: dict[Any, Any]) -> list[Any]:
    """Returns the names that were added, removed or bound anew, except by the interpreter itself."""
    names = (namespace.keys() | copy.keys()) - {"__warningregistry__", "__slotnames__", "__annotations__"}
    rebound = [name for name in names if namespace.get(name, _MISSING) is not copy.get(name, _MISSING)]
    return [name for name in rebound if not _is_bound_by_import(namespace, name, copy.get(name))]


def _is_bound_by_import(namespace: dict[Any, Any], name: Any, before: Any) -> bool:
    """Returns whether a name has changed only because a submodule or a lazy import was loaded."""
    now = namespace.get(name, _MISSING)
    if type(before) is _LazyImport:
        return before.resolve() is now
    is_package = "__path__" in namespace and "__name__" in namespace
    return is_package and now is not None and now is sys.modules.get(f"{namespace['__name__']}.{name}")


def _are_equal(one: object, other: object) -> bool:
    """Compares two containers; an error counts as a difference. Identical items are skipped, so this is quick."""
    try:
        return one == other
    except Exception:  # An array refuses to answer, for example.
        return False


class LibraryGlobals:
    """Copies of the globals of all installed modules. A fork server makes them once for all its workers."""

    def __init__(self) -> None:
        self.of_users: list[Namespace] = []  #: the globals of all other modules
        self._modules: Namespace = {}  #: a copy of `sys.modules`
        self._namespaces: list[Namespace] = []
        self._copies: list[Namespace] = []
        self._values: list[object] = []  #: those of all copies, in one list

    def accept(self, without: str | None = None) -> list[str]:
        """Makes the current globals of all modules the clean state, and returns the names of new modules of the user.

        `without` is a module whose import has failed, and which is about to be removed from `sys.modules`.
        """
        for position in self._changed_positions():
            self._copies[position] = self._namespaces[position].copy()
        known, self._modules = self._modules, sys.modules.copy()
        if without is not None:
            self._modules.pop(without, None)
        user_modules = []
        for name in changed_names(self._modules, known):
            module = self._modules.get(name)
            # A module of another class may load itself when it is looked at.
            if type(module) is not types.ModuleType or f"{name}.".startswith(_UNWATCHED):
                continue
            namespace = vars(module)
            if is_user_module(namespace):
                user_modules.append(name)
                self.of_users.append(namespace)
            else:
                self._namespaces.append(namespace)
                self._copies.append(namespace.copy())
        self._values = gc.get_referents(*self._namespaces)
        return user_modules

    def patched(self, importing: str | None = None) -> str | None:
        """Returns a name that was changed from outside its module since the last call, if there is one.

        `importing` is a module that is about to run, and is already in `sys.modules`.
        """
        if not _are_equal(sys.modules, self._modules):
            for name in changed_names(sys.modules, self._modules):
                if name != importing or name in self._modules:
                    return f"sys.modules[{name!r}]"
        for position in self._changed_positions():
            namespace, copy = self._namespaces[position], self._copies[position]
            self._copies[position] = namespace.copy()
            for name in changed_names(namespace, copy):
                if not _is_own_doing(namespace, name, copy.get(name, _MISSING)):
                    return f"{namespace.get('__name__')}.{name}"
        return None

    def _changed_positions(self) -> list[int]:
        """Returns where a namespace differs from its copy. The caller renews those copies."""
        # Mostly nothing has changed, and one flat list shows that four times as fast as the dicts do.
        values = gc.get_referents(*self._namespaces)
        if _are_equal(values, self._values):
            return []
        self._values = values
        pairs = enumerate(zip(self._namespaces, self._copies, strict=True))
        return [position for position, (namespace, copy) in pairs if not _are_equal(namespace, copy)]


def _is_own_doing(namespace: Namespace, name: str, before: object) -> bool:
    """Returns whether it is the library itself, most likely, that has changed one of its globals."""
    if f"{namespace.get('__name__')}.{name}" in _SETTINGS or name in _declared_global(namespace.get("__file__")):
        return True
    if before is not _MISSING:
        return name.startswith("_") and not name.endswith("__") and not callable(before)
    try:
        return bool(namespace["__getattr__"](name) is namespace[name])  # made on first use
    except (KeyError, AttributeError):
        return False


#: `process_settings.py` looks after these. They are often replaced for a moment, in which something is imported.
_SETTINGS = frozenset({"sys.stdin", "sys.stdout", "sys.stderr", "sys.path", "sys.argv", "warnings.filters"})


@cache
def _declared_global(file: str | None) -> frozenset[str]:
    """Returns the names in the `global` statements of a module."""
    if not (file and file.endswith(".py") and os.path.exists(file)):
        return frozenset()
    with open(file, encoding="utf-8", errors="replace") as source:
        statements = re.findall(r"^[ \t]+global ((?:[\w, ]|\\\n)+)", source.read(), re.MULTILINE)
    return frozenset(re.findall(r"\w+", " ".join(statements)))
