"""How long to sleep between two looks at something that cannot be waited for."""

from __future__ import annotations

import time


def pause_s(began_s: float, first_s: float = 0.005, longest_s: float = 0.1) -> float:
    """Returns a pause that grows with the wait since `began_s` (monotonic): what takes long is seen a tenth late, and
    the looks take little from those that are to bring it about."""
    return max(first_s, min(longest_s, (time.monotonic() - began_s) / 10))
