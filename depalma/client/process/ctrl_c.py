"""Tells Ctrl-C from other errors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


def is_ctrl_c(error: BaseException | None) -> bool:
    """Returns whether an exception comes from Ctrl-C.

    If KeyboardInterrupt hits a wait of `threading`, it may surface as a RuntimeError about the lock.
    """
    return isinstance(error.__context__ if type(error) is RuntimeError else error, KeyboardInterrupt)


@contextmanager
def plain_ctrl_c() -> Iterator[None]:
    """Raises the original KeyboardInterrupt if Ctrl-C has surfaced as a RuntimeError about a lock of `threading`."""
    try:
        yield
    except RuntimeError as error:
        if error.__context__ is not None and is_ctrl_c(error):
            raise error.__context__ from None
        raise
