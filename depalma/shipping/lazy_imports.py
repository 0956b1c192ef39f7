"""Sends the lazy imports of Python 3.15 as the statements that made them, so that neither side resolves them early."""

from __future__ import annotations

import gc
import operator
import sys
import types
from collections.abc import Iterable
from itertools import takewhile
from typing import Any

from depalma.shipping.rebuilding import Applied

LAZY_IMPORT = getattr(types, "LazyImportType", None)  # since Python 3.15
#: An older Python, which may open a stored result, gets None.
_EXECUTE = "import sys\nif sys.version_info >= (3, 15): exec(statement)"


def is_lazy(value: object) -> bool:
    """Returns whether the value is an import that is not resolved yet."""
    return type(value) is LAZY_IMPORT


def _parts(lazy: object) -> tuple[str, bool, list[str]]:
    """Returns the module that a lazy import names, whether it is a `from`, and the attributes that it then gets.

    It has no attribute for these, and its `repr` is the same for `import a.b` and `from a import b`.
    """
    origin, *rest = (one for one in gc.get_referents(lazy) if type(one) in (str, tuple, LAZY_IMPORT))
    if type(origin) is str:
        return origin, bool(rest), []
    module, is_from, attributes = _parts(origin)
    return module, is_from, [*attributes, *rest]


def modules_of(lazy: object) -> set[str]:
    """Returns the modules that resolving a lazy import may load."""
    module, is_from, attributes = _parts(lazy)
    return {module, ".".join([module, *attributes])} if is_from else {module}


def reduce(lazy: object) -> tuple[Any, ...]:
    """Returns the reduction of a lazy import."""
    module, is_from, attributes = _parts(lazy)
    if is_from:
        return _bound_by(f"lazy from {module} import {attributes[0]} as bound", "bound")
    if attributes:
        return _bound_by(f"lazy import {module} as bound", "bound")
    return _bound_by(f"lazy import {module}", module.partition(".")[0])


def _bound_by(statement: str, name: str) -> tuple[Any, ...]:
    namespace = {"statement": statement}
    return dict.get, (Applied(operator.getitem, [Applied(exec, _EXECUTE, namespace), namespace], -1), name)


def submodules(values: Iterable[object], names: frozenset[str]) -> list[str]:
    """Returns the modules that code with these names may reach as attributes of these values, and that may be lazy.

    After `lazy import a.b` and `lazy import a.c`, the global `a` knows of the last one alone, or is already a module.
    The interpreter keeps the others in a table. cloudpickle finds only those that are loaded, below a real module.
    """
    if LAZY_IMPORT is None:
        return []
    found = set()
    for value in values:
        known: list[str] = []
        if is_lazy(value):
            module, is_from, attributes = _parts(value)
            package = ".".join([module, *attributes]) if is_from else module if attributes else module.partition(".")[0]
            known += sys.modules.copy()
        elif type(value) is types.ModuleType and "__path__" in vars(value):
            package = value.__name__
        else:
            continue
        for name in (*known, *sys.lazy_modules.copy()):  # type: ignore[attr-defined]
            if name.startswith(f"{package}."):
                used = takewhile(names.__contains__, name[len(package) + 1 :].split("."))
                found.add(".".join([package, *used]))
        found.discard(package)
    return sorted(found)


def declaration(module: str) -> Applied:
    """Returns what is unpickled as `lazy import module`, after which the attributes of its packages lead to it."""
    make, arguments = _bound_by(f"lazy import {module}", "")
    return Applied(make, *arguments)
