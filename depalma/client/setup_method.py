"""A map of a callable object with a `setup` method: each worker sets up one copy, and calls it for all its items."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any


def private_workers() -> str:
    """Returns a new name, which gives a job or a client workers of its own."""
    return os.urandom(8).hex()


def has_setup(function: Any) -> bool:
    """Returns whether this is an object whose class has a method `setup` that needs no argument."""
    if not callable(getattr(type(function), "setup", None)):
        return False
    import inspect  # It is slow to import, and few maps get here.

    try:
        inspect.signature(function.setup).bind()
    except (TypeError, ValueError):
        return False
    if inspect.iscoroutinefunction(function.setup):
        raise TypeError(f"{type(function).__name__}.setup must not be async: each call has an event loop of its own")
    return True


def after_setup(function: Any) -> Callable[..., Any]:
    """Returns a function that calls `function.setup()` the first time, and then the object."""
    is_set_up = False

    def call(item: object) -> Any:
        from depalma.shipping import preparation  # This closure is sent by value, and the worker has the module.

        nonlocal is_set_up
        if not is_set_up:
            preparation.run(f"{type(function).__name__}.setup", function.setup)
            is_set_up = True
        return function(item)

    return call
