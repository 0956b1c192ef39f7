"""What a task in a warm worker has used of processor and memory."""

from __future__ import annotations

import os
from contextlib import suppress
from time import process_time

from depalma.agent.monitor import process_tree


class UsageMeter:
    """Measures tasks, one after the other."""

    def __init__(self) -> None:
        self._children_s = 0.0

    def since(self, cpu_s: float) -> tuple[float, int] | None:
        """Returns the CPU seconds since the `process_time` given, and the peak resident bytes since the last call."""
        peak = process_tree.read("/proc/self/status").partition(b"VmHWM:")[2].split(maxsplit=1)
        with suppress(OSError), open("/proc/self/clear_refs", "wb", buffering=0) as file:
            file.write(b"5")  # begins the peak anew
        before_s, self._children_s = self._children_s, sum(os.times()[2:4])
        return (process_time() - cpu_s + self._children_s - before_s, int(peak[0]) * 1024) if peak else None
