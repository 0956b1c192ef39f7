"""The growing pauses between the tries of something that fails, or that is not ready yet. [pure]"""

from __future__ import annotations

from collections.abc import Iterator


def pauses(first_s: float, longest_s: float, growth: float = 2.0) -> Iterator[float]:
    """Yields pauses without end, each `growth` times the one before, up to `longest_s`. After a success, begin anew."""
    pause_s = first_s
    while True:
        yield pause_s
        pause_s = min(growth * pause_s, longest_s)
