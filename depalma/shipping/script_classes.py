"""The classes that were sent or received by value. This is the only module that uses cloudpickle's tables of them.

cloudpickle gives each such class a random id, by which a process recognises it when it comes back.
"""

from __future__ import annotations

import sys
from typing import Any

#: In a worker: the latest class of each name. cloudpickle's tables are weak, but what calls put into a class must stay.
latest: dict[tuple[str, str], type] = {}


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


def id_of(cls: type) -> str | None:
    """Returns the id of a class that was sent or received by value."""
    class_id: str | None = _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS.get(cls)
    return class_id
