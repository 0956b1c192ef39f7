"""An executor's `initializer`: it comes with each call, and runs before the first one in each worker.

Functions of a script are pickled with copies of their globals, one copy a pickle. So that a call sees what the
initializer has set, both pickles have an *anchor*, an empty function that leads to their copy.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable
from types import FunctionType
from typing import Any

from depalma.shipping import coroutines, preparation, script

#: In a worker, which serves one executor: the globals of the script, once the initializer has returned.
_kept: dict[str, Any] | None = None
_directory = ""  #: where the initializer has gone


def anchor_of(initializer: Callable[..., object]) -> FunctionType:
    """Returns a function with the globals of the initializer if that is pickled by value, else of the script."""
    namespace = vars(sys.modules["__main__"])
    if isinstance(initializer, FunctionType) and (
        initializer.__module__ == "__main__" or "<" in initializer.__qualname__
    ):
        namespace = initializer.__globals__
    return FunctionType((lambda: None).__code__, namespace)


def call_after(setup: bytes, anchor: FunctionType, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function in a worker. `setup`: the pickle of anchor, initializer and its arguments."""
    global _kept
    if _kept is None:
        _kept = _initialize(*script.load(setup, "initializer"))
    if _directory:
        os.chdir(_directory)
    namespace = anchor.__globals__
    # The call keeps its own copies of helper functions: those share its globals.
    namespace.update({name: kept for name, kept in _kept.items() if not _is_copy(namespace.get(name), kept)})
    given = dict(namespace)
    try:
        return coroutines.completed(function(*args, **kwargs))
    finally:
        _kept.update({name: now for name, now in namespace.items() if name not in given or now is not given[name]})


def forget_globals() -> None:
    """Drops the values that the initializer and the calls have kept."""
    if _kept is not None:
        _kept.clear()


def _is_copy(one: object, other: object) -> bool:
    return isinstance(one, FunctionType) and isinstance(other, FunctionType) and one.__code__ == other.__code__


def _initialize(anchor: FunctionType, initializer: Callable[..., object], arguments: Iterable[Any]) -> dict[str, Any]:
    global _directory
    before = os.getcwd()
    with script.keeping_changes_of_classes():
        preparation.run("the initializer", lambda: coroutines.completed(initializer(*arguments)))
    _directory = os.getcwd() if os.getcwd() != before else ""
    return anchor.__globals__
