"""Frees the objects of a call that has a checkpoint, since some of them save in `__del__`, as a `shelve` does.

That has to happen before the commit, and while `__main__` still shows the call's script: `pickle` finds classes there.
"""

from __future__ import annotations

import gc
import signal
import sys
import weakref
from collections import deque
from collections.abc import Callable
from io import IOBase
from itertools import islice
from types import FunctionType, GeneratorType, ModuleType
from typing import Any

#: So many objects of each global are searched for a finalizer. A model has millions.
_MOST_OBJECTS = 500


def exist() -> bool:
    """Returns whether freeing some object would run Python code. The fork server's objects are not looked at."""
    kinds = {id(kind): kind for kind in map(type, gc.get_objects())}  # A metaclass may have made one unhashable.
    return any(map(_has_finalizer, kinds.values()))


def drop_signal_handlers() -> None:
    """Releases what handlers refer to. Only for a process that runs no further call."""
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, lambda *_: None)


def drop_globals(namespace: dict[str, Any]) -> bool:
    """Removes the globals that hold a finalizer, the last one first. Returns whether there were any.

    The script's own finalizers may use any global, so they are called before one is removed. Those of libraries are
    left to reference counting, which closes nested files in the right order.
    """
    values = {name: value for name, value in reversed(namespace.copy().items()) if name != "__builtins__"}
    names = [name for name, value in values.items() if _objects_with_finalizers(value)]
    _finalize_own([values[name] for name in names], namespace)
    values.clear()
    for name in names:
        namespace.pop(name, None)
    return bool(names)


def _finalize_own(roots: list[object], namespace: dict[str, Any]) -> None:
    """Runs the finalizers of the script's classes and generators once. Only for a process that runs no further call."""
    objects: dict[int, Any] = {id(each): each for root in roots for each in _objects_with_finalizers(root)}
    instances = [each for each in objects.values() if _is_own_class_with_finalizer(type(each))]
    for instance in instances:
        _CallAsFinalizer(instance.__del__)
    for instance in instances:
        type(instance).__del__ = lambda _: None  # Python would call it again when the object is freed.
    for each in objects.values():
        is_paused = type(each) is GeneratorType and each.gi_suspended  # A daemon thread may be running it.
        if is_paused and each.gi_frame.f_globals is namespace:
            _CallAsFinalizer(each.close)


def _is_own_class_with_finalizer(kind: type) -> bool:
    return kind.__module__ == "__main__" and type(getattr(kind, "__del__", None)) is FunctionType


class _CallAsFinalizer:
    """Calls a function as soon as it is dropped, so that Python reports an exception as for any other finalizer."""

    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function

    def __del__(self) -> None:
        self._function()


def failures_during(free_objects: Callable[[], None]) -> list[str]:
    """Calls `free_objects`, and describes the finalizers that raise an exception, which Python only prints."""
    failures: list[str] = []
    former_hook = sys.unraisablehook

    def note(failure: sys.UnraisableHookArgs) -> None:
        failures.append(f"a finalizer that has failed with {failure.exc_type.__name__}")
        former_hook(failure)

    sys.unraisablehook = note
    try:
        free_objects()
    finally:
        sys.unraisablehook = former_hook
    return failures


def _objects_with_finalizers(root: object) -> list[object]:
    """Returns those that `root` holds, each before its own parts."""
    pending, seen, found = deque([root]), set[int](), []
    while pending and len(seen) < _MOST_OBJECTS:
        value = pending.popleft()
        kind = type(value)
        if id(value) in seen or not gc.is_tracked(value) or issubclass(kind, type | ModuleType | FunctionType):
            continue
        seen.add(id(value))
        if _has_finalizer(kind):
            found.append(value)
        pending += islice(gc.get_referents(value), _MOST_OBJECTS)
    return found


def _has_finalizer(kind: type) -> bool:
    if kind is weakref.finalize or kind is GeneratorType:  # A generator runs its `finally`.
        return True
    # The finalizer of a file is its `close`. One that `open` has returned needs only a flush, and may be a log.
    name = "close" if any(base is IOBase for base in kind.__mro__) else "__del__"
    return any(type(vars(base).get(name)) is FunctionType for base in kind.__mro__)
