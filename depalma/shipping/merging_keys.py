"""Notices when members of a set, or keys of a dictionary, become one on their way to a task.

Two futures are never equal, but the values that take their places may be. Only the task knows those values, so the
caller sends along how many members each such collection had.
"""

from __future__ import annotations

import gc
from collections.abc import Iterable, Sized

ADVICE = "Pass a list, such as list(futures) or list(labels.items())"
_PLAIN_KEYS = frozenset({str, int, float, bytes, bool})
#: How deep a future may lie in a compound key. The bound also ends the search in an object that refers to itself.
_KEY_DEPTH = 6

Sizes = list[tuple[Sized, int]]


def sizes_at_risk(pickled: Iterable[object], placeholders: tuple[type, ...]) -> Sizes:
    """Returns the sets and dictionaries that have an instance of `placeholders` in a key, each with its size."""
    return [
        (each, len(each))
        for each in pickled
        if isinstance(each, (set, frozenset, dict)) and _has_placeholder(each, placeholders, _KEY_DEPTH)
    ]


def _has_placeholder(keys: Iterable[object], placeholders: tuple[type, ...], depth: int) -> bool:
    """Returns whether any key is a future or stored value, or contains one and is compared by its parts."""
    for key in keys:
        if type(key) in _PLAIN_KEYS:
            continue
        if isinstance(key, placeholders):
            return True
        is_compared_by_parts = type(key).__eq__ is not object.__eq__  # such as a tuple or a dataclass
        if is_compared_by_parts and depth and _has_placeholder(gc.get_referents(key), placeholders, depth - 1):
            return True
    return False


def check_sizes(sizes: Sizes) -> None:
    """In a worker: refuses sets and dictionaries that have fewer members than they had in the caller.

    Errors: ValueError.
    """
    for collection, size in sizes:
        if len(collection) < size:
            members = "keys" if isinstance(collection, dict) else "members"
            raise ValueError(
                f"a {type(collection).__name__} would keep only {len(collection)} of its {size} {members}, because "
                f"futures or stored values among them have equal values. {ADVICE}"
            )
