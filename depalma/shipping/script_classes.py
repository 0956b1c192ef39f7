"""In a worker: takes back the attributes that a task has added to classes of a script.

cloudpickle makes each such class once a process. Loading it again sets its attributes anew, but removes none.
"""

from __future__ import annotations

import sys

_names: list[tuple[type, set[str]]] = []


def note() -> None:
    """Call this when something was loaded for a task, before it runs."""
    if known := getattr(sys.modules.get("cloudpickle.cloudpickle"), "_DYNAMIC_CLASS_TRACKER_BY_ID", None):
        classes = (each for each in known.values() if isinstance(each, type) and each.__module__ == "__main__")
        _names[:] = [(each, set(vars(each))) for each in classes]


def put_back() -> None:
    """Call this after the task."""
    while _names:
        kind, names = _names.pop()
        for name in vars(kind).keys() - names:
            if not name.endswith("__"):  # not what the interpreter and libraries note there
                type.__delattr__(kind, name)
