"""In a worker: runs what prepares it for its calls, which is an executor's initializer or the `setup` of an object."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from types import MethodType
from typing import Any, NamedTuple

from depalma.shipping import coroutines
from depalma.shipping.exception_parts import message_of, name_of


class SetUpObject(NamedTuple):
    """An object whose `setup` has run in this worker."""

    key: object
    value: object
    #: "added" if `setup` has added an attribute, "none" if it has left the object as it was, or else what it has done
    effect: str


#: Set by the worker, which has to know when a preparation of this name begins, and how it ends.
watch: Callable[[str], AbstractContextManager[object]] = nullcontext
#: Set by the worker. It frees `set_up` and its files, before another object is set up.
release: Callable[[], object] = lambda: None  # noqa: E731
#: There is only one at a time, since two may not fit, or may assign the same globals or files.
set_up: SetUpObject | None = None
#: A worker serves one executor, so it has at most one initializer.
is_initialized = False
_directory = ""  #: where the initializer has gone


def object_of(function: object) -> tuple[object, MethodType | None]:
    """Returns the object that a function is or belongs to, also within a `partial`, and the method if it is one."""
    while type(function) is partial:
        function = function.func
    return (function.__self__, function) if type(function) is MethodType else (function, None)


def initialize(initializer: Callable[..., object], arguments: Iterable[Any]) -> None:
    """Runs an initializer, and notes the working directory that it leaves. Errors: BrokenProcessPool."""
    global is_initialized, _directory
    before = os.getcwd()
    try:
        run("the initializer", lambda: coroutines.completed(initializer(*arguments)))
    except Exception as error:
        from concurrent.futures.process import BrokenProcessPool

        # Its own class would pass for an error of the one call, which a program may well catch to skip that item.
        raise BrokenProcessPool(f"the initializer has failed: {name_of(error)}: {message_of(error)}") from error
    is_initialized, _directory = True, os.getcwd() if os.getcwd() != before else ""


def enter_directory() -> None:
    """Goes to the working directory that the initializer has left, if it has changed that."""
    if _directory:
        os.chdir(_directory)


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
