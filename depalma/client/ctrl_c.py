"""Tells Ctrl-C from other errors."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


def is_ctrl_c(error: BaseException | None) -> bool:
    """Returns whether Ctrl-C has raised it. Within a wait of `threading` that may become an error about the lock."""
    return isinstance(error.__context__ if type(error) is RuntimeError else error, KeyboardInterrupt)


@contextmanager
def plain_ctrl_c() -> Iterator[None]:
    """Raises the KeyboardInterrupt itself in place of an error about a lock that it has caused."""
    try:
        yield
    except RuntimeError as error:
        if error.__context__ is not None and is_ctrl_c(error):
            raise error.__context__ from None
        raise
