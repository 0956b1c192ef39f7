"""In a worker: keeps functions that came as pickles loaded, until a task changes what they hold."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from depalma.shipping import loading, script, script_classes

Function = Callable[..., Any]
#: Says whether globals or closure of a function have changed since it was loaded.
HasChanged = Callable[[], object]


class _Loaded(NamedTuple):
    function: Function
    script: script.Script | None
    has_changed: HasChanged | None


_MOST, _MOST_LARGE = 256, 2
_small: dict[object, _Loaded] = {}
_large: dict[object, _Loaded] = {}
#: Set by a worker that cleans up after its tasks.
watch: Callable[[Function], HasChanged] | None = None


def load(source: bytes | str) -> Function:
    """Unpickles a function from bytes, or from the file whose path `source` is. Errors: whatever unpickling raises."""
    if isinstance(source, str):
        with open(source, "rb") as file:
            source = file.read()
    function: Function = script.load_function(source)
    return function


def function_of(source: bytes | str, job: object) -> Function:
    """Returns the function of a pickle from a cache.

    The tasks of a job share one copy, which is loaded anew once a task has changed its globals or closure.
    """
    key = source, job
    known = _small.get(key) or _large.get(key)
    if known is not None and not (known.has_changed and known.has_changed()) and script.resume(known.script):
        return known.function
    kept, most = (_large, _MOST_LARGE) if isinstance(source, str) or loading.is_large(source) else (_small, _MOST)
    if key not in kept and len(kept) >= most:
        del kept[next(iter(kept))]
    arrays = loading.writable = []
    try:
        loaded = load(source)
    finally:
        loading.writable = None
    script_classes.note()
    has_changed = _or_written(watch(loaded), arrays) if watch is not None else None
    kept[key] = _Loaded(loaded, script.current(), has_changed)
    return loaded


def forget_all() -> None:
    """Drops the functions, and with them what they hold."""
    _small.clear()
    _large.clear()


def forget_others(current: script.Script | None, classes: set[int]) -> None:
    """Drops the functions of other scripts that have one of these classes, which are given by their `id`."""
    for kept in (_small, _large):
        for key, loaded in list(kept.items()):
            other = None if loaded.script is current else loaded.script
            if other is not None and not classes.isdisjoint(map(id, other.classes.values())):
                del kept[key]


def _or_written(has_changed: HasChanged, arrays: list[memoryview]) -> HasChanged:
    """Extends a function's check for changes so that it also notices writes to the function's mapped arrays."""
    if not arrays:
        return has_changed
    from depalma.shipping.mapped_files import WriteWatch

    writes = WriteWatch(arrays)
    return lambda: has_changed() or writes.was_written()
