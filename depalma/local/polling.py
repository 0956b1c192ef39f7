"""How long to sleep between two polls."""

from __future__ import annotations

import time


def pause_s(began_s: float, first_s: float = 0.005, longest_s: float = 0.1) -> float:
    """Returns the pause before the next poll: a tenth of the time since `began_s` (monotonic), within the bounds.

    A slow event is thus noticed at most a tenth late, and polling takes little CPU from the processes that are awaited.
    """
    return max(first_s, min(longest_s, (time.monotonic() - began_s) / 10))
