"""Finds out whether a task has patched a module of an installed library, or `sys.modules`.

What a library does to its own globals (a cache, a lazy start) is its business: that is what keeps it warm.
"""

from __future__ import annotations

import os
import re
import sys
import types
from functools import cache
from typing import Any

from depalma.agent.workers.dict_changes import dict_changes

Namespace = dict[str, Any]

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + "/"
_MISSING = object()
#: From Python 3.15 on: what a name stands for until its `lazy import` is carried out.
_LazyImport: Any = getattr(types, "LazyImportType", None)
#: Their globals change by what the worker itself does.
_UNWATCHED = ("depalma.", "importlib._bootstrap.", "_frozen_importlib.")


def is_own(namespace: Namespace) -> bool:
    """Returns whether these are the globals of a user's module, and not of something installed."""
    file = namespace.get("__file__")
    if not isinstance(file, str) or f"{namespace.get('__name__')}.".startswith(("depalma.", "__main__.")):
        return False
    return not (file.startswith(_STANDARD_LIBRARY) or "/site-packages/" in file or "/dist-packages/" in file)


def changed_names(namespace: dict[Any, Any], copy: dict[Any, Any]) -> list[Any]:
    """Returns the names that were added, removed or bound anew, but for notes that the interpreter keeps there."""
    names = (namespace.keys() | copy.keys()) - {"__warningregistry__", "__slotnames__", "__annotations__"}
    rebound = [name for name in names if namespace.get(name, _MISSING) is not copy.get(name, _MISSING)]
    return [name for name in rebound if not _is_imported_by(copy.get(name), namespace.get(name, _MISSING))]


def _is_imported_by(before: Any, now: object) -> bool:
    """Returns whether a name is bound anew only because its lazy import was carried out."""
    return type(before) is _LazyImport and before.resolve() is now


class LibraryGlobals:
    """Copies of the globals of all installed modules. A fork server makes them once for all its workers."""

    def __init__(self) -> None:
        self.own: list[Namespace] = []  #: the globals of all other modules
        self._namespaces: list[Namespace] = [sys.modules]
        self._copies: list[Namespace] = [{}]
        self._changes = dict_changes()
        self._changes.add(sys.modules, urgent=True)

    def public_ones_are_untouched(self) -> bool:
        """Returns whether the modules that users import themselves are as at the last call."""
        return not self._changes.any_urgent_changed()

    def accept(self) -> list[str]:
        """Takes everything as it is now as clean. Returns the names of the user's own modules that are new."""
        touched = self._changes.take()
        own = []
        for name in changed_names(sys.modules, self._copies[0]) if 0 in touched else ():
            module = sys.modules.get(name)
            # A module of another class may load itself when it is looked at.
            if type(module) is not types.ModuleType or f"{name}.".startswith(_UNWATCHED):
                continue
            namespace = vars(module)
            if is_own(namespace):
                own.append(name)
                self.own.append(namespace)
                continue
            self._namespaces.append(namespace)
            self._copies.append(namespace.copy())
            # As `json` and `numpy.linalg`: a fifth of scikit-learn's modules.
            is_public = name == "__main__" or (name.count(".") < 2 and "._" not in f".{name}")
            self._changes.add(namespace, urgent=is_public)
        for at in touched:
            self._copies[at] = self._namespaces[at].copy()
        self._changes.take()
        return own

    def patched(self) -> str:
        """Returns a name that was changed from outside its module since the last look; empty if there is none."""
        for at in self._changes.take():
            namespace, copy = self._namespaces[at], self._copies[at]
            self._copies[at] = namespace.copy()
            for name in changed_names(namespace, copy):
                if at == 0:
                    return f"sys.modules[{name!r}]"
                if not _is_own_doing(namespace, name, copy.get(name, _MISSING)):
                    return f"{namespace.get('__name__')}.{name}"
        return ""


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
