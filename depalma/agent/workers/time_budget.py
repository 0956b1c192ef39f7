"""Keeps an expensive check to a small share of a worker's time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic, thread_time  # by name, because a task may patch the module


class TimeBudget:
    """Allows `burst_s` seconds of processor time at once, and in the long run a `share` of the clock's time."""

    def __init__(self, burst_s: float, share: float, clock: Callable[[], float] = monotonic) -> None:
        self._burst_s = burst_s
        self._share = share
        self._clock = clock
        self._paid_off_at = clock()  #: when all that was spent will have been earned again

    def has_time(self) -> bool:
        """Returns whether the check may run now."""
        debt_s = (self._paid_off_at - self._clock()) * self._share
        return debt_s < self._burst_s

    @contextmanager
    def spending(self) -> Iterator[None]:
        """Charges the processor time of the block."""
        began_s = thread_time()
        yield
        spent_s = thread_time() - began_s
        self._paid_off_at = max(self._paid_off_at, self._clock()) + spent_s / self._share
