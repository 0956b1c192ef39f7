"""Notices when pickling a library's object, only to compare it later, has changed that object.

A careless `__getstate__` removes attributes from the object itself instead of from a copy. They are not put back, since
the hook may also have closed them. Nor can such hooks be avoided: many objects show their state in no other way.
"""

from __future__ import annotations

import pickle
from typing import Any

from depalma.shipping.pickle_hooks import has_unknown_hook

#: One for each such class. Every later task of the worker gets them, since it may use the changed object too.
warnings: set[str] = set()


class WatchingPickler(pickle.Pickler):
    """Writes the usual pickle, and adds to `warnings` if an object loses an attribute's value by that."""

    def dump(self, obj: Any, /) -> None:
        """Writes the pickle of an object."""
        self._watched: list[tuple[object, dict[str, object]]] = []
        try:
            super().dump(obj)
        finally:
            for value, before in self._watched:
                # A hook that fills an empty attribute does no harm.
                if any(old is not None and vars(value).get(name) is not old for name, old in before.items()):
                    kind = f"{type(value).__module__}.{type(value).__qualname__}"
                    warnings.add(
                        f"the worker has pickled a {kind}, and that has changed it; isolate=True prevents this"
                    )

    def reducer_override(self, value: Any) -> Any:
        """Notes the attributes of an object before its hook runs."""
        kind = type(value)
        if kind.__dictoffset__ and has_unknown_hook(kind):
            self._watched.append((value, dict(vars(value))))
        return NotImplemented
