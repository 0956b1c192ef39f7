"""The difference between two JSON values, as a list of operations. [pure]

`keys` leads from the root to a place. `[keys, value]` sets it, `[keys]` deletes a key of an object, and
`[keys, start, count, items]` replaces `count` items of an array from `start` on.
"""

from __future__ import annotations

from typing import Any

Keys = tuple[str | int, ...]
Patch = list[list[Any]]
#: Changes in an array that are closer than this are joined: an operation takes about as many bytes as so many numbers.
_GAP = 8
_MOST_SHIFT = 4


def difference(old: Any, new: Any) -> Patch:
    """Returns the operations that make `new` of `old`."""
    patch: Patch = []
    if old != new:
        _change(patch, (), old, new)
    return patch


def apply(value: Any, patch: Patch) -> Any:
    """Applies a patch to a JSON value in place, and returns the new value."""
    root = [value]
    for keys, *rest in patch:
        parent: Any = root
        last: str | int = 0
        for key in keys:
            parent, last = parent[last], key
        match rest:
            case []:
                del parent[last]
            case [new]:
                parent[last] = new
            case [start, count, items]:
                parent[last][start : start + count] = items
    return root[0]


def _change(patch: Patch, keys: Keys, old: Any, new: Any) -> None:
    """Appends to `patch` the operations that turn `old` into `new` at the place `keys`."""
    if isinstance(old, dict) and isinstance(new, dict):
        patch += [[(*keys, key)] for key in old if key not in new]
        for key, value in new.items():
            if key not in old or old[key] != value:
                _change(patch, (*keys, key), old.get(key), value)
    elif isinstance(old, list) and isinstance(new, list) and old and new:
        (_rows if isinstance(new[0], dict | list) else _column)(patch, keys, old, new)
    else:
        patch.append([keys, new])


def _rows(patch: Patch, keys: Keys, old: list[Any], new: list[Any]) -> None:
    """Appends the operations for an array of objects or arrays.

    Rows are matched by their first field, so an inserted row does not make all later ones count as changed.
    """
    places = {_identity(row): place for place, row in enumerate(old)}
    following = kept = 0  # the first old row, and the first new one, that are not dealt with
    for at, row in enumerate(new):
        place = places.get(_identity(row), -1)
        if place >= following:
            if place > following or at > kept:
                patch.append([keys, kept, place - following, new[kept:at]])
            if old[place] != row:
                _change(patch, (*keys, at), old[place], row)
            following, kept = place + 1, at + 1
    if following < len(old) or kept < len(new):
        patch.append([keys, kept, len(old) - following, new[kept:]])


def _identity(row: Any) -> object:
    """Returns the first scalar in a row, by which `_rows` recognises the row."""
    while isinstance(row, dict | list):
        row = next(iter(row.values() if isinstance(row, dict) else row), None)
    return row


def _column(patch: Patch, keys: Keys, old: list[Any], new: list[Any]) -> None:
    """Appends the operations for an array of scalars.

    A time series moves to the left as time passes, so a small shift is tried first. What still differs is replaced in
    stretches.
    """
    settled = max(_GAP, len(new) - _GAP)
    shift = next((by for by in range(_MOST_SHIFT + 1) if old[by : by + settled] == new[:settled]), 0)
    if shift:
        patch.append([keys, 0, shift, []])
        old = old[shift:]
    stretches: list[list[int]] = []
    for at in [at for at, (was, now) in enumerate(zip(old, new, strict=False)) if was != now]:
        if stretches and at - stretches[-1][1] < _GAP:
            stretches[-1][1] = at + 1
        else:
            stretches.append([at, at + 1])
    patch += [[keys, start, stop - start, new[start:stop]] for start, stop in stretches]
    if len(old) != len(new):
        both = min(len(old), len(new))
        patch.append([keys, both, len(old) - both, new[both:]])
