"""An executor's `initializer`: it comes with each call, and runs before the first one in each worker.

Functions of a script are pickled with copies of their globals, one copy a pickle. So that a call sees what the
initializer has set, both pickles have an *anchor*, an empty function that leads to their copy.

Values are copied between the two before and after each call. Within a call, an object that the initializer has made
and the called function therefore do not see each other's assignments, and a warning says so. One dictionary for all
pickles was rejected: a later `submit` would replace what earlier calls and their threads still use, and the first call
would have to be unpickled twice. `lost_changes.py` warns of the changes that this loses.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Iterable
from itertools import count
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any
from weakref import WeakSet

from depalma.shipping import coroutines, preparation, script
from depalma.shipping.lost_changes import LostChanges, has_state

#: In a worker, which serves one executor: the globals of the script, once the initializer has returned.
_kept: dict[str, Any] | None = None
lost_changes = LostChanges()
#: Of the calls whose globals are still in use, as by a finalizer or a thread. Each lives as long as its globals.
_anchors = WeakSet[FunctionType]()
_ANCHOR = "__depalma_anchor__"
_directory = ""  #: where the initializer has gone
_read_by_objects: set[str] = set()  #: the globals that the initializer's pickle reads, apart from the initializer
_reassigned: set[str] = set()  #: the globals that no longer hold a function as it was sent, or never did
_warned: set[str] = set()
_call_numbers = count(1)
_DEFINITIONS_AND_CONSTANTS = (ModuleType, FunctionType, BuiltinFunctionType, type, str, int, float, os.PathLike)
_SEEN_LATE = (
    "the global {} was assigned during a call, but the call and what the initializer has made see each "
    "other's assignments only from the next call on; if both use it, pass it as an argument"
)
_OF_EARLIER_CALL = (
    "a function that an earlier call has kept uses its own copy of the global {}, so it and later calls can miss each "
    "other's assignments; pass the value as an argument"
)
_SENT_ANEW = (
    "a call or the initializer has changed {} in place, but a later call has brought a new copy without that change; "
    "if calls should share such state, keep it in a global that the initializer sets"
)


def anchor_of(initializer: Callable[..., object]) -> FunctionType:
    """Returns a function with the globals of the initializer if that is pickled by value, else of the script."""
    namespace = vars(sys.modules["__main__"])
    if isinstance(initializer, FunctionType) and (
        initializer.__module__ == "__main__" or "<" in initializer.__qualname__
    ):
        namespace = initializer.__globals__
    return FunctionType((lambda: None).__code__, namespace)


def call_after(setup: bytes, anchor: FunctionType, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function in a worker, after running the initializer if this is the worker's first call.

    `setup` is the pickle of the anchor, the initializer and its arguments. The globals that were kept are copied to the
    function before the call, and those that it assigns are copied back.
    """
    global _kept
    namespace = anchor.__globals__
    if _kept is None:
        _kept = _initialize(namespace, *script.load(setup, "initializer"))
    if _directory:
        os.chdir(_directory)
    # The call keeps its own copies of helper functions: those share its globals.
    namespace.update({name: kept for name, kept in _kept.items() if not _is_copy(name, namespace.get(name), kept)})
    _warn(_SENT_ANEW, lost_changes.note(_sent_values(namespace, _kept)))
    _anchors.add(namespace.setdefault(_ANCHOR, anchor))
    given, kept_before = dict(namespace), dict(_kept)
    try:
        return coroutines.completed(function(*args, **kwargs))
    finally:
        by_call, by_initializers_code = _assigned(namespace, given), _assigned(_kept, kept_before)
        _reassigned.update(by_call, by_initializers_code)
        _spread(_kept, by_call, deleted=given.keys() - namespace.keys())
        _warn(_SEEN_LATE, {*_read_by_objects.intersection(by_call), *by_initializers_code})
        is_power_of_two = next(_call_numbers).bit_count() == 1  # Calls that assign nothing seldom pay for the search.
        if len(_anchors) > 1 and (by_call or is_power_of_two):
            _warn(_OF_EARLIER_CALL, _contested_by_kept_functions(namespace, _kept, by_call))


def call_apart(setup: bytes, batch: bytes) -> Any:
    """Runs a pickled batch of joblib's calls as loky does: after the initializer, but without sharing its globals."""
    global _kept
    if _kept is None:
        anchor, initializer, arguments = script.load(setup, "initializer")
        script.lasting_attributes = {}  # In loky's workers, `__main__` is a module apart from all these globals.
        _run(initializer, arguments)
        _kept = anchor.__globals__
    if _directory:
        os.chdir(_directory)
    for lasting in script.lasting_classes.values():
        lasting.sent.clear()  # So no attribute counts as assigned here, and those that the batch brings win.
    return script.load_function(batch)()


def _contested_by_kept_functions(namespace: dict[str, Any], kept: dict[str, Any], by_call: Iterable[str]) -> set[str]:
    """Returns the globals that kept functions of earlier calls assign, or that they read and this call has assigned."""
    from depalma.shipping import code_scan, kept_functions

    def is_of_earlier_call(other: dict[str, Any]) -> bool:
        return other is not namespace and _ANCHOR in other

    contested: set[str] = set()
    values = [namespace.get(name) for name in reversed(list(kept)) if name != "__builtins__"]
    for function in kept_functions.functions_in(values, is_of_earlier_call):
        for part in code_scan.nested_code(function.__code__):
            contested |= code_scan.globals_assigned(part) | code_scan.globals_read(part).intersection(by_call)
    return contested


def _sent_values(namespace: dict[str, Any], kept: dict[str, Any]) -> dict[str, object]:
    """Returns the globals and class attributes that a call has as they were sent, and not as the worker's own."""
    values = {name: value for name, value in namespace.copy().items() if value is not kept.get(name)}
    for class_id in script.current_or_new().classes.keys() & script.lasting_classes.keys():
        cls, sent, _ = script.lasting_classes[class_id]
        values |= {f"{cls.__qualname__}.{name}": value for name, value in sent.items() if vars(cls).get(name) is value}
    return values


def _spread(kept: dict[str, Any], assigned: dict[str, Any], deleted: Collection[str]) -> None:
    """Repeats the assignments and deletions of a call in the kept globals, and in those of earlier calls."""
    if not (assigned or deleted):
        return
    lost_changes.forget([*assigned, *deleted])
    for namespace in [kept, *(anchor.__globals__ for anchor in _anchors)]:
        namespace.update(assigned)
        for name in deleted:
            namespace.pop(name, None)


def forget_globals() -> None:
    """Drops the values that the initializer and the calls have kept; last those that a `__del__` may well use."""
    script.lasting_attributes = None
    if _kept is not None:
        for name in reversed(list(_kept)):
            if not issubclass(type(_kept.get(name)), _DEFINITIONS_AND_CONSTANTS):
                _kept.pop(name, None)
        _kept.clear()


def _assigned(namespace: dict[str, Any], before: dict[str, Any]) -> dict[str, Any]:
    """Returns the globals that were added or rebound since the copy `before` was taken."""
    # A thread of the initializer may be adding names.
    return {name: now for name, now in namespace.copy().items() if name not in before or now is not before[name]}


def _warn(template: str, names: Iterable[str]) -> None:
    """Warns once for each of these globals."""
    for text in set(map(template.format, names)) - _warned:
        _warned.add(text)
        preparation.warn(text)


def _is_copy(name: str, sent: object, kept: object) -> bool:
    """Returns whether two values of a global are copies of one function from two pickles."""
    if not (isinstance(sent, FunctionType) and isinstance(kept, FunctionType) and sent.__code__ == kept.__code__):
        return False
    # All closures of one factory have the same code, and so have all wrappers of one decorator.
    return name not in _reassigned or not has_state(kept)


def _initialize(
    of_call: dict[str, Any], anchor: FunctionType, initializer: Callable[..., object], arguments: Iterable[Any]
) -> dict[str, Any]:
    """Runs the initializer, and returns its globals. `of_call` are those of the worker's first call."""
    from depalma.shipping import class_changes, code_scan  # Only workers that need them pay for them.

    parts = {part for code in script.initializers_code for part in code_scan.nested_code(code)}
    _read_by_objects.update(*map(code_scan.globals_read, parts - {getattr(initializer, "__code__", None)}))
    # By way of a registry, it may change what it does not name. Later calls replace that, and then have to warn.
    unnamed = {name: value for name, value in of_call.items() if name not in anchor.__globals__}
    lost_changes.note(_sent_values(unnamed, {}))
    # Only the functions are held, so that a large value is freed as soon as the initializer replaces it.
    sent_functions = {name: value for name, value in anchor.__globals__.items() if type(value) is FunctionType}
    script.lasting_attributes = anchor.__globals__  # For the initializer, `__main__` shows its own globals.
    try:
        with class_changes.keeping_changes():
            _run(initializer, arguments)
    finally:
        script.lasting_attributes = None
    _reassigned.update(_assigned(anchor.__globals__, sent_functions))
    return anchor.__globals__


def _run(initializer: Callable[..., object], arguments: Iterable[Any]) -> None:
    """Runs the initializer, and notes its changes to the working directory and to `__main__`."""
    global _directory
    before = os.getcwd()
    of_main = script.current_or_new().globals
    of_main_before = dict(of_main)
    preparation.run("the initializer", lambda: coroutines.completed(initializer(*arguments)))
    if script.lasting_attributes is not None:  # `vars(__main__)` leads to the globals of this one task.
        script.lasting_attributes.update(_assigned(of_main, of_main_before))
    _directory = os.getcwd() if os.getcwd() != before else ""
