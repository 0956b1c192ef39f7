"""Runs the calls that executors with an initializer have stored up to release 0.6.

Their pickles have no versions, so each would assign all its globals. Those that the initializer or a call has assigned
are therefore reserved for the worker. Both pickles have an *anchor*, an empty function that leads to their globals.
"""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType
from typing import Any

from depalma.shipping import coroutines, preparation, script

_kept: dict[str, Any] = {}  #: the initializer's globals


def call_after(setup: bytes, anchor: FunctionType, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function, after running the initializer if this is the worker's first call."""
    global _kept
    if not preparation.is_initialized:
        first_anchor, prepare, arguments = script.load(setup, "initializer")
        _kept = first_anchor.__globals__
        _keep_assigned(_kept, lambda: preparation.initialize(prepare, arguments))
    namespace = anchor.__globals__
    if namespace is not _kept:  # In the oldest pickles, and outside the script, each has globals of its own.
        namespace |= {name: value for name, value in _kept.items() if not _is_copy(value, namespace.get(name))}
    preparation.enter_directory()
    return _keep_assigned(namespace, lambda: coroutines.completed(function(*args, **kwargs)))


def _keep_assigned(namespace: dict[str, Any], work: Callable[[], object]) -> object:
    """Returns the value of `work`, and keeps the globals that it assigns for later calls."""
    before = dict(namespace)
    try:
        return work()
    finally:
        for name, value in namespace.copy().items():
            if name not in before or value is not before[name]:
                _kept[name] = value
                script.reserved.add((script.SCRIPT, name))


def _is_copy(kept: object, sent: object) -> bool:
    """Returns whether both are one helper function, of which the call needs the copy that shares its globals."""
    return isinstance(kept, FunctionType) and isinstance(sent, FunctionType) and kept.__code__ == sent.__code__
