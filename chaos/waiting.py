"""Waits for conditions, with a deadline and an error that shows the last value."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from depalma.deploy.local.processes import pause_s


class TooLate(AssertionError):
    """A wait has timed out. CI may repeat the test, so a wrong value or a broken guarantee must not raise this."""


@contextmanager
def guarantee() -> Iterator[None]:
    """Surrounds a wait for something that Depalma guarantees, so that CI takes its timeout for a wrong result."""
    try:
        yield
    except TooLate as late:
        raise AssertionError(f"a guarantee is broken: {late}") from late


def wait_until[T](
    look: Callable[[], T], until: Callable[[T], object] = bool, *, within_s: float, what: str, every_s: float = 0.01
) -> T:
    """Calls `look` until `until` accepts its value, and returns that. Errors: TooLate, which shows the last value."""
    began_s = time.monotonic()
    while True:
        seen = look()
        if until(seen):
            return seen
        if time.monotonic() > began_s + within_s:
            raise TooLate(f"{what}: not within {within_s:g} s; last seen: {seen!r}")
        time.sleep(pause_s(began_s, every_s, 0.05))
