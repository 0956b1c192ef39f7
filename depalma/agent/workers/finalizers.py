"""Frees the objects of a call that has a checkpoint, since some of them save in `__del__`, as a `shelve` does.

That has to happen before the commit. The call's garbage goes first, while `__main__` still shows its script. Then the
script goes as a whole, as at the end of a program: the collector runs all finalizers before it clears any object. If
globals were removed one by one, a finalizer could empty its file and then miss the state that it wants to write.
"""

from __future__ import annotations

import gc
import signal
import sys
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from io import IOBase
from itertools import islice
from types import FunctionType, GeneratorType, ModuleType

from depalma.shipping import script

#: So many objects of each global are searched for a finalizer to warn of. A model has millions.
_MOST_OBJECTS = 500


def exist() -> bool:
    """Returns whether freeing some object would run Python code. The fork server's objects are not looked at."""
    kinds: Iterable[type]
    try:
        kinds = set(map(type, gc.get_objects()))
    except TypeError:  # A metaclass has made one unhashable. This way is slower.
        kinds = {id(kind): kind for kind in map(type, gc.get_objects())}.values()
    return any(map(_has_finalizer, kinds))


def drop_signal_handlers() -> None:
    """Releases what handlers refer to. Only for a process that runs no further call."""
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, lambda *_: None)


def free_script(collect: Callable[[], None]) -> list[str]:
    """Lets `collect` free the task's script. If it stays alive, this describes its globals that have a finalizer."""
    names = _globals_with_finalizers()
    is_alive = script.let_go()
    collect()
    return [f"the global {name!r}, whose finalizer has not run" for name in names] if is_alive() else []


def _globals_with_finalizers() -> list[str]:
    loaded = script.current()
    values = loaded.globals.copy() if loaded is not None else {}
    return [name for name, value in values.items() if name != "__builtins__" and _holds_finalizer(value)]


def failures_during(free_objects: Callable[[], list[str]]) -> list[str]:
    """Returns the problems that `free_objects` returns, and the finalizers that fail, which Python only prints."""
    failures: list[str] = []
    former_hook = sys.unraisablehook

    def note(failure: sys.UnraisableHookArgs) -> None:
        failures.append(f"a finalizer that has failed with {failure.exc_type.__name__}")
        former_hook(failure)

    sys.unraisablehook = note
    try:
        failures += free_objects()
    finally:
        sys.unraisablehook = former_hook
    return failures


def _holds_finalizer(root: object) -> bool:
    pending, seen = deque([root]), set[int]()
    while pending and len(seen) < _MOST_OBJECTS:
        value = pending.popleft()
        kind = type(value)
        if id(value) in seen or not gc.is_tracked(value) or issubclass(kind, type | ModuleType | FunctionType):
            continue
        seen.add(id(value))
        if _has_finalizer(kind) or any(map(_is_of_finalize, weakref.getweakrefs(value))):
            return True
        pending += islice(gc.get_referents(value), _MOST_OBJECTS)
    return False


def _is_of_finalize(reference: object) -> bool:
    return type(reference) is weakref.ref and type(reference.__callback__) is weakref.finalize


def _has_finalizer(kind: type) -> bool:
    if kind is weakref.finalize or kind is GeneratorType:  # A generator runs its `finally`.
        return True
    # The finalizer of a file is its `close`. One that `open` has returned needs only a flush, and may be a log.
    name = "close" if any(base is IOBase for base in kind.__mro__) else "__del__"
    return any(type(vars(base).get(name)) is FunctionType for base in kind.__mro__)
