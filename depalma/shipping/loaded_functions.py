"""In a worker: keeps the functions that came as pickles, so that the tasks of a job do not unpickle them again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from depalma.shipping import loading, script

Function = Callable[..., Any]

_MOST, _MOST_LARGE = 256, 2
_small: dict[object, tuple[Function, script.Load]] = {}
_large: dict[object, tuple[Function, script.Load]] = {}


def load(source: bytes | str) -> tuple[Function, script.Load]:
    """Unpickles a function from bytes, or from the file whose path `source` is. Errors: whatever unpickling raises."""
    if isinstance(source, str):
        with open(source, "rb") as file:
            source = file.read()
    loaded = script.Load(source, "call")
    return script.run(loaded), loaded


def function_of(source: bytes | str, job: object) -> Function:
    """Returns the function of a pickle from a cache.

    The tasks of a job share one copy. It is loaded anew if another call has brought other versions of its globals.
    """
    key = source, job
    known = _small.get(key) or _large.get(key)
    if known is None or not script.resume(known[1]):
        kept, most = (_large, _MOST_LARGE) if isinstance(source, str) or loading.is_large(source) else (_small, _MOST)
        if key not in kept and len(kept) >= most:
            del kept[next(iter(kept))]
        known = kept[key] = load(source)
    return known[0]


def forget(is_dropped: Callable[[Function], bool] = lambda _: True) -> None:
    """Drops some functions or all, and with them what they hold."""
    for kept in (_small, _large):
        for key in [key for key, (function, _) in kept.items() if is_dropped(function)]:
            del kept[key]
