"""The clock of an agent and its monitor, and the boot from which it counts. Standard library only."""

from __future__ import annotations

import time
from pathlib import Path


def boottime() -> float:
    """Returns the seconds since boot. Unlike `time.monotonic` it counts the machine's sleep, as a lease must."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def boot_id() -> str:
    """Returns an id that changes at each boot. A file that was not synced can be trusted only within the same boot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
