"""The classes that were sent or received by value. This is the only module that uses cloudpickle's tables of them.

cloudpickle gives each such class a random id, by which a process recognises it when it comes back.
"""

from __future__ import annotations

import sys
from typing import Any

_names: list[tuple[type, set[str]]] = []


def _tables() -> Any:
    """Returns the module of cloudpickle that holds its tables of classes."""
    # Only the steps of a pickle by value get here, and that pickle has imported it.
    return sys.modules["cloudpickle.cloudpickle"]


def track(class_id: str, cls: type) -> None:
    """Registers a class under its id in cloudpickle's tables, so that a task that uses cloudpickle itself finds it
    too."""
    _tables()._DYNAMIC_CLASS_TRACKER_BY_ID[class_id] = cls
    _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS[cls] = class_id


def tracked(class_id: str) -> type | None:
    """Returns the class of an id, if this process has it."""
    cls: type | None = _tables()._DYNAMIC_CLASS_TRACKER_BY_ID.get(class_id)
    return cls


def is_tracked(cls: type) -> bool:
    """Returns whether a class was sent or received by value."""
    return cls in _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS


def note() -> None:
    """In a worker: notes which attributes the script's classes have after loading, for `put_back`."""
    if known := getattr(sys.modules.get("cloudpickle.cloudpickle"), "_DYNAMIC_CLASS_TRACKER_BY_ID", None):
        classes = (each for each in known.values() if isinstance(each, type) and each.__module__ == "__main__")
        _names[:] = [(each, set(vars(each))) for each in classes]


def forget_notes() -> None:
    """Lets go of the classes that `note` has seen."""
    _names.clear()


def put_back() -> None:
    """In a worker: removes the attributes that a task has added to the script's classes since `note`.

    A class of a client before 0.4 is made once a process. Loading it again sets its attributes anew, but removes none.
    """
    while _names:
        kind, names = _names.pop()
        for name in vars(kind).keys() - names:
            if not name.endswith("__"):  # not what the interpreter and libraries note there
                type.__delattr__(kind, name)
