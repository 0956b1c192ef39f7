"""`Clock`, which components take as an argument so that tests and the simulation can control the time."""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """Where a component reads the time."""

    def monotonic(self) -> float:
        """Returns seconds that never go back; only differences are meaningful."""
        ...

    def time(self) -> float:
        """Returns seconds since the Unix epoch; it may jump, so it is only for display."""
        ...


class SystemClock:
    """The clocks of this machine."""

    __slots__ = ()

    def monotonic(self) -> float:
        """Returns CLOCK_MONOTONIC, which setting the wall clock does not change."""
        return time.monotonic()

    def time(self) -> float:
        """Returns seconds since the Unix epoch by this machine's wall clock."""
        return time.time()
