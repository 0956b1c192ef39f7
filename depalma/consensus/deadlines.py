"""Timeouts for a replica's callers. Nearly every caller is answered in time, so all share one timer."""

from __future__ import annotations

import asyncio
from math import inf

from depalma.consensus.errors import OutcomeUnknown

#: timeouts may be late by this much, so that one scan of all callers serves many of them
_LATE_S = 0.05


class Deadlines:
    """Fails futures that are not done in time with OutcomeUnknown."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: future → its deadline and its timeout; the caller that awaits a future removes it
        self.waiting: dict[asyncio.Future[object], tuple[float, float]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._postponed_until = -inf  #: no future times out before this time

    def add(self, future: asyncio.Future[object], timeout_s: float) -> None:
        """Make the future fail with OutcomeUnknown unless it is done within `timeout_s`."""
        deadline = self._loop.time() + timeout_s
        self.waiting[future] = deadline, timeout_s
        if deadline < self._timer_at:
            self._look_at(deadline)

    def postpone(self, seconds: float) -> None:
        """Let no future time out during the next `seconds`."""
        self._postponed_until = self._loop.time() + seconds

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, inf

    def _look_at(self, when: float) -> None:
        """Set the one timer to this time of the event loop."""
        self.close()
        self._timer, self._timer_at = self._loop.call_at(when, self._look), when

    def _look(self) -> None:
        """Fail the futures whose deadline has passed, and set the timer for the next deadline."""
        now, first = max(self._loop.time(), self._timer_at), inf
        self.close()
        if now < self._postponed_until:
            self._look_at(self._postponed_until)
            return
        for future, (deadline, timeout_s) in self.waiting.items():
            if deadline > now:
                first = min(first, deadline)
            elif not future.done():
                future.set_exception(OutcomeUnknown(f"no answer within {timeout_s} s"))
        if first < inf:
            self._look_at(max(first, now + _LATE_S))
