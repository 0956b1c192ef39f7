"""Finds the data of the script's classes that an initializer changes in place, as by `Registry.models.append(…)`.

Each call brings the classes anew, which would undo such a change. Python does not report changes in place, so each
attribute gets a fingerprint before and after the initializer. A plain pickle would not do as a fingerprint: classes
leave loaded models and open handles out of theirs, and some objects have none. In doubt an attribute counts as changed,
since the standard library's pools never replace one.
"""

from __future__ import annotations

import io
import pickle
import sys
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from depalma.shipping.pickle_hooks import has_unknown_hook
from depalma.shipping.script import CHANGED_HERE, initializers_classes, lasting_classes

_UNSET = object()


@contextmanager
def keeping_changes() -> Iterator[None]:
    """Marks the class attributes that the block changes in place as this worker's own, as if a task had assigned them.

    The pickles of later calls then do not replace it.
    """
    used = [lasting for class_id, lasting in lasting_classes.items() if class_id in initializers_classes]
    before = [(one, name, _fingerprint(value)) for one in used for name, value in one.sent.items()]
    yield
    for lasting, name, earlier in before:
        if _may_have_changed(name, lasting.sent[name], earlier):
            lasting.sent[name] = CHANGED_HERE


def _may_have_changed(name: str, value: object, earlier: bytes | None) -> bool:
    """Returns whether a class attribute differs from its `earlier` fingerprint.

    One without a fingerprint counts as changed, unless it is a method or a special attribute.
    """
    if earlier is None:
        is_method_or_special = hasattr(type(value), "__get__") or name.startswith("__")
        return not is_method_or_special
    return _fingerprint(value, most_bytes=len(earlier)) != earlier


def _fingerprint(value: object, most_bytes: int = sys.maxsize) -> bytes | None:
    """Returns bytes that change when a value is changed in place; None if they cannot be made or are too many."""
    buffer = _LimitedBuffer(most_bytes)
    try:
        _Fingerprinter(buffer).dump(value)
    except Exception:
        return None
    return buffer.getvalue()


class _LimitedBuffer(io.BytesIO):
    """Ends the pickling early, so that a model of many gigabytes is not copied only to find that it is new."""

    def __init__(self, most_bytes: int) -> None:
        super().__init__()
        self._most_bytes = most_bytes

    def write(self, data: Any, /) -> int:
        if self.tell() + memoryview(data).nbytes > self._most_bytes:
            raise OverflowError("the fingerprint has grown")
        return super().write(data)


class _Fingerprinter(pickle.Pickler):
    """Writes all that can be seen of an object's state. The result is only compared, and cannot be unpickled."""

    def persistent_id(self, value: object) -> int | None:
        """Makes the pickler write functions, modules and classes as their identity, without looking into them."""
        return id(value) if isinstance(value, FunctionType | ModuleType | type) else None

    def reducer_override(self, value: Any) -> Any:
        """Makes the pickler write all of an object's state, even what the object's own pickle would leave out."""
        if has_unknown_hook(type(value)):
            raise pickle.PicklingError("the object might not survive being pickled")
        # The contents take the place of the state, which is the only part of a reduction that may refer to `value`.
        return list, (), [_contents(value), items_of(value), object.__getstate__(value)]


def items_of(value: object) -> list[object]:
    """Returns the items of a subclass of a built-in container, whose own reduction may leave them out."""
    if isinstance(value, dict):
        return list(dict.items(value))
    container: Any = next((kind for kind in (list, set, deque) if isinstance(value, kind)), None)
    return [] if container is None else list(container.__iter__(value))


def _contents(value: Any) -> object:
    """Returns what an object holds besides its attributes; its identity if that is hidden, as in a lock."""
    if isinstance(value, threading.local):
        return vars(value)
    if isinstance(value, MappingProxyType):
        return dict(value)
    if isinstance(value, ContextVar):
        return value.get(_UNSET)
    try:
        reduction = value.__reduce_ex__(pickle.DEFAULT_PROTOCOL)
    except TypeError:
        return id(value)
    if isinstance(reduction, str):  # the name of a global
        return reduction
    # The fourth and fifth parts are iterators over items. Pickled as such, they would only refer back to `value`.
    return [*reduction[:3], *(list(items or ()) for items in reduction[3:5])]
