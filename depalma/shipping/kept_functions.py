"""Finds the functions that an earlier call has left in a worker's globals, as by `fast = numpy.vectorize(objective)`.

They still have that call's copy of the script's globals, so `initializer.py` has to warn of some assignments.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from types import FunctionType, ModuleType
from typing import Any

from depalma.shipping.code_scan import nested_code

#: The search is repeated for many calls, and a model has millions of objects.
_MOST_OBJECTS = 500
_CONTAINERS = (dict, list, tuple, set, frozenset, deque)


def functions_in(values: Iterable[object], is_wanted: Callable[[dict[str, Any]], bool]) -> Iterator[FunctionType]:
    """Yields the functions with wanted globals that the values hold, and those that these use."""
    pending, seen = deque(values), set[int]()
    while pending and len(seen) < _MOST_OBJECTS:
        value = pending.popleft()
        # Each call brings the methods of the script's classes anew.
        if id(value) in seen or not gc.is_tracked(value) or issubclass(type(value), type | ModuleType):
            continue
        seen.add(id(value))
        if type(value) is FunctionType:
            pending += (value.__closure__, value.__defaults__, vars(value))
            if is_wanted(value.__globals__):
                yield value
                names = (name for part in nested_code(value.__code__) for name in part.co_names)
                pending.extendleft(map(value.__globals__.get, names))
        elif not _is_large(value):
            pending += gc.get_referents(value)


def _is_large(value: Any) -> bool:
    return any(issubclass(type(value), kind) and kind.__len__(value) > _MOST_OBJECTS for kind in _CONTAINERS)
