"""An executor's `initializer`: it comes with each call, and runs before the first one in each worker.

Functions of a script are pickled with copies of their globals, one copy a pickle. So that a call sees what the
initializer has set, both pickles have an *anchor*, an empty function that leads to their copy. The initializer's copy
then becomes that of all calls (`script.LastingGlobals`). Only cloudpickle makes the globals of a nested function from a
module, or of a client before 0.4; for these, values are copied before and after each call.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable
from types import FunctionType
from typing import Any

from depalma.shipping import coroutines, loaded_functions, preparation, script

#: In a worker, which serves one executor: the globals of the script, once the initializer has returned.
_kept: dict[str, Any] | None = None
_directory = ""  #: where the initializer has gone


class LoadAgain(Exception):
    """The initializer has run, and the worker has to unpickle the call again, so that it gets the same globals."""


def anchor_of(initializer: Callable[..., object]) -> FunctionType:
    """Returns a function with the globals of the initializer if that is pickled by value, else of the script."""
    namespace = vars(sys.modules["__main__"])
    if isinstance(initializer, FunctionType) and (
        initializer.__module__ == "__main__" or "<" in initializer.__qualname__
    ):
        namespace = initializer.__globals__
    return FunctionType((lambda: None).__code__, namespace)


def call_after(setup: bytes, anchor: FunctionType, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function in a worker. `setup`: the pickle of anchor, initializer and its arguments.

    Errors: LoadAgain, at most once in a worker.
    """
    global _kept
    namespace = anchor.__globals__
    if _kept is None:
        own_anchor, initializer, arguments = script.load(setup, "initializer")
        initial = dict(own_anchor.__globals__)
        _initialize(initializer, arguments)
        _kept = own_anchor.__globals__
        if namespace is script.current_or_new().globals:
            script.share_globals(_kept, initial)
            loaded_functions.forget_all()
            raise LoadAgain
    if _directory:
        os.chdir(_directory)
    if namespace is not _kept:
        # The call keeps its own copies of helper functions: those share its globals.
        namespace.update({name: kept for name, kept in _kept.items() if not _is_copy(namespace.get(name), kept)})
    given = dict(namespace)
    try:
        return coroutines.completed(function(*args, **kwargs))
    finally:
        assigned = {name: now for name, now in namespace.items() if name not in given or now is not given[name]}
        _kept.update(assigned)
        if script.lasting_globals is not None:
            script.lasting_globals.of_worker.update(assigned)


def forget_globals() -> None:
    """Drops the values that the initializer and the calls have kept."""
    if _kept is not None:
        _kept.clear()
    if script.lasting_globals is not None:
        script.lasting_globals.initial.clear()


def _is_copy(one: object, other: object) -> bool:
    return isinstance(one, FunctionType) and isinstance(other, FunctionType) and one.__code__ == other.__code__


def _initialize(initializer: Callable[..., object], arguments: Iterable[Any]) -> None:
    global _directory
    before = os.getcwd()
    with script.keeping_changes_of_classes():
        preparation.run("the initializer", lambda: coroutines.completed(initializer(*arguments)))
    _directory = os.getcwd() if os.getcwd() != before else ""
