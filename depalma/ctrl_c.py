"""Tells Ctrl-C from other errors."""

from __future__ import annotations


def is_ctrl_c(error: BaseException | None) -> bool:
    """Returns whether Ctrl-C has raised it. Within a wait of `threading` that may become an error about the lock."""
    return isinstance(error.__context__ if type(error) is RuntimeError else error, KeyboardInterrupt)
