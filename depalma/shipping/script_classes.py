"""The classes that were sent or received by value. This is the only module that uses cloudpickle's tables of them.

cloudpickle gives each such class a random id, by which a process recognises it when it comes back.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from typing import Any

#: In a worker: the latest class of each name. cloudpickle's tables are weak, but what calls put into a class must stay.
latest: dict[tuple[str, str], type] = {}
#: By id, the classes of a call that runs in its caller's process. They are copies, so the caller's stay as they are.
copies: ContextVar[dict[str, type] | None] = ContextVar("copies", default=None)


def _tables() -> Any:
    """Returns the module of cloudpickle that holds its tables of classes."""
    # Only the steps of a pickle by value get here, and that pickle has imported it.
    return sys.modules["cloudpickle.cloudpickle"]


def _by_id() -> Any:
    """Returns the table in which a pickle finds the classes that it need not make."""
    return _tables()._DYNAMIC_CLASS_TRACKER_BY_ID if (own := copies.get()) is None else own


def track(class_id: str, cls: type) -> None:
    """Registers a class under its id in cloudpickle's tables, so that a task that uses cloudpickle itself finds it
    too."""
    _by_id()[class_id] = cls
    _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS[cls] = class_id


def tracked(class_id: str) -> type | None:
    """Returns the class of an id, if this process has it."""
    cls: type | None = _by_id().get(class_id)
    return cls


def is_tracked(cls: type) -> bool:
    """Returns whether a class was sent or received by value."""
    return cls in _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS


def id_of(cls: type) -> str | None:
    """Returns the id of a class that was sent or received by value."""
    class_id: str | None = _tables()._DYNAMIC_CLASS_TRACKER_BY_CLASS.get(cls)
    return class_id
