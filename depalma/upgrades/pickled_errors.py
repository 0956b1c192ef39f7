"""Reads the exception of a function that an early release has stored, pickled whole and without a trailer."""

from __future__ import annotations

from collections.abc import Callable

from depalma.shipping import results


def whole_exception(
    data: bytes | bytearray | memoryview, traceback: str, stand_in: Callable[[str, str, str], BaseException]
) -> BaseException | None:
    """Returns the exception, or None if the result is none.

    If it cannot be rebuilt, `stand_in` gets the name of its class, its message and the reason.
    """
    try:
        value = results.load_value(data)
    except Exception as error:  # user classes may refuse to be rebuilt in any way; the traceback text remains
        name, _, message = traceback.rpartition("\n")[2].partition(": ")
        return stand_in(name, message, f"{type(error).__name__}: {error}")
    return value if isinstance(value, BaseException) else None
