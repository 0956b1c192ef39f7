"""Reductions for objects of the standard library that scripts define, and that pickle refuses or copies wrongly.

A process pool never pickles these: its processes have the script. The reductions refer to the standard library alone,
so that any program can load them.
"""

from __future__ import annotations

import builtins
import contextvars
import functools
import operator
import struct
import sys
import threading
import typing
import weakref
from collections.abc import Callable
from typing import Any

from depalma.shipping import installed
from depalma.shipping.rebuilding import Applied

Reduction = tuple[Any, ...]
_CACHED_FUNCTION = type(functools.cache(len))
#: By the name of its class: the module whose functions are methods of one generator.
_GLOBAL_GENERATORS = {"Random": "random", "RandomState": "numpy.random"}
SENTINEL = getattr(builtins, "sentinel", None)  # since Python 3.15
_DEFINITIONS = frozenset({_CACHED_FUNCTION, typing.NewType, SENTINEL})


def _with_keywords(function: Callable[..., Any], *arguments: object, **keywords: object) -> Reduction:
    return functools.partial(function, **keywords), arguments


def reduce_plain(value: Any) -> Reduction | None:
    """Returns the reduction of a standard object that pickle refuses or copies wrongly, such as a `cached_property`;
    None for any other.
    """
    kind = type(value)
    if issubclass(kind, functools.cached_property):
        # Before Python 3.12 it has a lock, which `__init__` makes.
        attributes = {name: part for name, part in vars(value).items() if name != "lock"}
        return _initialized(value, functools.cached_property, attributes, value.func)
    if issubclass(kind, property) and kind.__dictoffset__ and kind.__reduce__ is object.__reduce__:
        return _initialized(value, property, vars(value), value.fget, value.fset, value.fdel)
    if kind in (weakref.WeakKeyDictionary, weakref.WeakValueDictionary):
        # What keeps the entries alive here may not be sent, so the copy holds on to them.
        entries = list(value.items())
        return kind, (), {"_sent_entries": entries}, None, iter(entries)
    if kind is functools.partialmethod:
        return kind, (value.func,), vars(value)  # since Python 3.14 its `__new__` needs the function
    if kind is struct.Struct:
        return kind, (value.format,)
    if kind.__name__ in _GLOBAL_GENERATORS:
        # After `from random import choice`, a copy would give every task the same numbers and ignore `random.seed`.
        module = sys.modules.get(_GLOBAL_GENERATORS[kind.__name__])
        if module is not None and value is getattr(module.choice, "__self__", None):
            return operator.attrgetter("choice.__self__"), (module,)
    return None


def reduce_forwarding(value: Any, protocol: int) -> Reduction | None:
    """Returns the reduction of an object that has `__getattr__`, as wrappers do; None if the usual one will do.

    Pickle asks the empty copy for `__setstate__`. Its `__getattr__` then looks for what it wraps, and never ends.
    """
    kind: Any = type(value)
    if not hasattr(kind, "__getattr__") or hasattr(kind, "__setstate__") or kind.__new__ is not object.__new__:
        return None
    if kind.__reduce_ex__ is not object.__reduce_ex__ or kind.__reduce__ is not object.__reduce__:
        return None
    make, arguments, state, *_ = value.__reduce_ex__(protocol)
    attributes, slots = state if type(state) is tuple else (state, {})
    steps = [Applied(object.__setattr__, value, *slot) for slot in slots.items()]
    if attributes:
        steps.append(Applied(dict.update, Applied(object.__getattribute__, value, "__dict__"), attributes))
    return make, arguments, steps, None, None, operator.is_


def reduce_type_of_ctypes(cls: Any) -> Reduction | None:
    """Returns the reduction of a type that `ctypes` has made and has no name for; None for any other class."""
    ctypes = sys.modules.get("ctypes")
    if ctypes is None:
        return None
    for base in (ctypes.Structure, ctypes.Union):
        if cls is type(base):
            return type, (base,)
    if cls.__bases__ == (ctypes.Array,) and cls is cls._type_ * cls._length_:
        return operator.mul, (cls._type_, cls._length_)
    return None


def _initialized(value: object, base: Any, attributes: dict[str, Any], *arguments: object) -> Reduction:
    """Returns a reduction that calls the `__init__` of `base`, and not that of a subclass, and then sets attributes."""
    initialize = Applied(base.__init__, value, *arguments)
    return base.__new__, (type(value),), Applied(operator.getitem, [initialize, attributes], -1)


def reduce_definition(value: Any) -> Reduction | None:
    """Returns the maker, arguments and attributes of a cached function, a `NewType` or a sentinel; None for any other
    value.

    Pickle would refer to these by a name that the other side cannot import.
    """
    kind = type(value)
    if kind not in _DEFINITIONS or is_importable(value):
        return None
    if kind is _CACHED_FUNCTION:
        decorator = Applied(functools.partial(functools.lru_cache, **value.cache_parameters()))
        attributes = {name: part for name, part in vars(value).items() if name != "cache_parameters"}
        return decorator, (value.__wrapped__,), attributes
    if kind is typing.NewType:
        return kind, (value.__name__, value.__supertype__), vars(value)
    return *_with_keywords(kind, value.__name__, repr=repr(value)), {"__module__": value.__module__}


def name_of(definition: Any) -> str:
    """Returns the name by which pickle would refer to a definition."""
    return str(getattr(definition, "__qualname__", None) or getattr(definition, "__name__", ""))


def is_importable(definition: Any) -> bool:
    """Returns whether another process finds this very object by its module and name, so pickle can refer to it."""
    module = getattr(definition, "__module__", "__main__")
    try:
        return module != "__main__" and operator.attrgetter(name_of(definition))(sys.modules[module]) is definition
    except (KeyError, AttributeError):
        return False


def _reduce_context_variable(variable: contextvars.ContextVar[Any]) -> Reduction:
    """Returns a reduction that makes a new ContextVar with the same name and default. The current value is not sent."""
    try:
        default = contextvars.Context().run(variable.get)
    except LookupError:
        return _with_keywords(Applied(getattr, contextvars, "ContextVar"), variable.name)
    return _with_keywords(Applied(getattr, contextvars, "ContextVar"), variable.name, default=default)


#: Objects of which each process has its own. As a global or an attribute of a class they arrive as new ones. As an
#: argument they are refused, as by a process pool: the caller would expect to share them.
PER_PROCESS: dict[type, Callable[[Any], Reduction]] = {
    type(threading.Lock()): lambda _: (Applied(getattr, threading, "Lock"), ()),
    type(threading.RLock()): lambda _: (threading.RLock, ()),
    threading.local: lambda local: (threading.local, (), (None, dict(vars(local)))),
    contextvars.ContextVar: _reduce_context_variable,
}


def home_of_sentinel(value: object) -> tuple[str, str] | None:
    """Returns module and name of an object that has nothing but its identity, such as `dataclasses.MISSING`."""
    kind = type(value)
    if kind is object:
        return _home_of_bare_object(value)
    is_plain = kind.__new__ is object.__new__ and kind.__reduce__ is object.__reduce__
    if not is_plain or kind.__bases__ != (object,) or kind.__module__ in ("__main__", "builtins"):
        return None
    if vars(kind).get("__slots__") or (kind.__dictoffset__ and vars(value)):
        return None
    return _find(value, [kind.__module__])


@functools.lru_cache(maxsize=1024)
def _home_of_bare_object(value: object) -> tuple[str, str] | None:
    """Returns the module and name under which a bare `object()` was defined, by searching all imported modules."""
    # A module moves to the end of `sys.modules` when its import ends, so it stands before those that import from it.
    return _find(value, [name for name in list(sys.modules) if name not in ("__main__", "__mp_main__", "builtins")])


def _find(value: object, modules: list[str]) -> tuple[str, str] | None:
    """Returns the first of these modules that has `value` as a global, together with the name of that global."""
    for module in modules:
        attributes = installed.attributes_of(module)
        if attributes.get("__spec__") is not None:
            for name, candidate in list(attributes.items()):
                if candidate is value:
                    return module, name
    return None
