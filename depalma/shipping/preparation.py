"""In a worker: runs what prepares it for its calls, which is an executor's initializer or the `setup` of an object."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

#: Set by the worker, which has to know when a preparation of this name begins, and how it ends.
watch: Callable[[str], AbstractContextManager[object]] = nullcontext
#: Set by the worker, which adds a text to the warnings of the running task.
warn: Callable[[str], object] = warnings.warn


def run(name: str, prepare: Callable[[], object]) -> None:
    """Calls the function. `name` is how messages speak of it. Errors: what it raises, but never SystemExit."""
    with watch(name):
        try:
            prepare()
        except SystemExit as stop:  # Raised by a future, it would end the caller's program, perhaps with exit code 0.
            raise RuntimeError(f"{name} has called sys.exit({stop.code!r})") from stop
        except Exception as error:
            error.add_note(f"This was raised by {name}.")
            raise
