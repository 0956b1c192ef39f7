"""In a worker: an executor's `initializer`, which comes with each call and runs before the first one.

It stands first in the call's pickle, and runs when it is unpickled. So it finds the globals as they were when the
executor was made, and what the caller has changed since is assigned after it, in early and late workers alike.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from depalma.shipping import preparation, script
from depalma.upgrades.initializers import call_after as call_after  # Stored jobs name it here.


def run_once(setup: bytes) -> None:
    """Runs the initializer, unless this worker has done so. `setup` is the pickle of it and its arguments."""
    if not preparation.is_initialized:
        *_, initializer, arguments = script.load(setup, "initializer")
        outer = script.running_load.set(None)  # What the initializer unpickles is no part of the call.
        try:
            preparation.initialize(initializer, arguments)
        finally:
            script.running_load.reset(outer)


def call(_setup: None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function in the directory that the initializer has left. `_setup` is what `run_once` has returned."""
    preparation.enter_directory()
    return function(*args, **kwargs)


def call_apart(setup: bytes, batch: bytes) -> Any:
    """Runs a pickled batch of joblib's calls as loky does: after the initializer, but with the caller's globals."""
    run_once(setup)
    script.reserved.clear()
    script.forget_versions()
    return call(None, script.load(batch))
