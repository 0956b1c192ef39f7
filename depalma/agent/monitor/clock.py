"""The clock of an agent and its monitor."""

from __future__ import annotations

import time


def boottime() -> float:
    """Returns the seconds since boot. Unlike `time.monotonic` it counts the machine's sleep, as a lease must."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)
