"""Keeps the pickles of functions that are sent by value again and again, as long as nothing in them has changed.

Only where that can be told by identity: all that the function holds or names is a scalar, a module, a built-in class or
another such function. cloudpickle goes through all imported modules for each package that a function names.
"""

from __future__ import annotations

import sys
from functools import lru_cache
from types import CodeType, FunctionType, ModuleType

from depalma.shipping import pickling
from depalma.shipping.large_data import REPEATED_BYTES
from depalma.shipping.pickling import Packed

_MOST_FUNCTIONS = 16
_MOST_PARTS = 500
_SCALARS = frozenset({int, float, complex, bool, str, bytes, type(None)})
#: What cloudpickle sends of a function's module, whether the function names it or not.
_OF_THE_MODULE = ("__package__", "__name__", "__path__", "__file__")
#: By the identity of their code: what the pickle was made of (so that no identity is used again), its key, itself.
_kept: dict[int, tuple[list[object], list[int], Packed]] = {}


def dumps(function: object) -> bytes:
    """Does what `pickling.dumps` does."""
    parts: list[object] = []
    if type(function) is not FunctionType or pickling.by_value_wanted() or not _add_parts(function, parts, []):
        return pickling.dumps(function)
    key, code = [len(sys.modules), *map(id, parts)], id(function.__code__)
    known = _kept.get(code)
    if known is None or known[1] != key:
        data = pickling.dumps(function)
        if not isinstance(data, Packed) or data.parts is not None or len(data) >= REPEATED_BYTES:
            return data
        if len(_kept) >= _MOST_FUNCTIONS:
            _kept.clear()
        known = _kept[code] = parts, key, data
    copy = Packed(known[2])  # each call is given the user code of its moment
    copy.modules, copy.has_bytecode = known[2].modules, known[2].has_bytecode
    return copy


def _add_parts(function: FunctionType, parts: list[object], seen: list[FunctionType]) -> bool:
    """Adds all that the pickle of a function depends on. Returns False if some of that could change unnoticed."""
    namespace, module = function.__globals__, function.__module__
    is_by_value = module == "__main__" or "<" in function.__qualname__
    if not is_by_value or getattr(sys.modules.get(module), "__dict__", None) is not namespace:
        return False
    seen.append(function)
    try:
        values = [cell.cell_contents for cell in function.__closure__ or ()]
    except ValueError:  # a variable that has no value yet
        return False
    values += function.__defaults__ or ()
    parts += function.__code__, function.__name__, function.__qualname__, function.__defaults__
    values += module, function.__doc__
    for name in _names_in(function.__code__):
        if name in namespace:
            parts.append(name)
            values.append(namespace[name])
    for named in (function.__kwdefaults__ or {}, function.__annotations__, function.__dict__):
        parts += *named, None
        values += named.values()
    parts += values
    for value in values:
        kind = type(value)
        if kind is FunctionType:
            # A closure that is kept here would keep whatever its variables are given later.
            if value.__closure__ or len(parts) > _MOST_PARTS or not (value in seen or _add_parts(value, parts, seen)):
                return False
        elif kind is ModuleType:
            if sys.modules.get(value.__name__) is not value:
                return False
        elif kind not in _SCALARS and not (kind is type and value.__module__ == "builtins"):
            return False
    return True


@lru_cache(maxsize=256)
def _names_in(code: CodeType) -> frozenset[str]:
    """Returns the names of the globals that go with the code, among those of attributes."""
    inner = (_names_in(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return frozenset(code.co_names).union(_OF_THE_MODULE, *inner)
