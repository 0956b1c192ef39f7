"""Makes Dask shuffle through its graph while an executor is open. It imports no Dask.

With an executor, Dask's default is to shuffle through temporary files, of which each host would see only its own.
Dask's own `Client` changes that default too, as long as it lives. A method that the program has chosen stays.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any
from weakref import WeakSet

from depalma.common.after_import import after_import

_METHOD = "dataframe.shuffle.method"  #: Bags follow it too.
_open: WeakSet[object] = WeakSet()
_is_changed = False


def begin(executor: object) -> None:
    """Changes the default, now or when Dask is imported. Dask reads it when it groups a bag or computes a frame."""
    _open.add(executor)
    if "dask.config" in sys.modules:
        after_import("dask.config", _change)
    else:
        _await_dask()


@cache
def _await_dask() -> None:
    after_import("dask.config", _change)


def _change(config: Any) -> None:
    global _is_changed
    if _open and config.get(_METHOD, None) is None:
        config.set({_METHOD: "tasks"})
        _is_changed = True


def end(executor: object) -> None:
    """Puts the default back, if this was the last open executor."""
    global _is_changed
    _open.discard(executor)
    if _is_changed and not _open:
        _is_changed, config = False, sys.modules["dask.config"]
        if config.get(_METHOD, None) == "tasks":
            config.set({_METHOD: None})
