"""The timeouts of a replica's callers, with one timer for all: nearly every caller is answered long before."""

from __future__ import annotations

import asyncio
from math import inf

from depalma.consensus.errors import OutcomeUnknown

#: timeouts may be late by so much, so that many of them share a look at all callers
_LATE_S = 0.05


class Deadlines:
    """Fails futures that are not done in time with OutcomeUnknown."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        #: each with its deadline and its timeout; whoever has awaited one removes it
        self.waiting: dict[asyncio.Future[object], tuple[float, float]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._postponed_until = -inf

    def add(self, future: asyncio.Future[object], timeout_s: float) -> None:
        """Watch a future."""
        deadline = self._loop.time() + timeout_s
        self.waiting[future] = deadline, timeout_s
        if deadline < self._timer_at:
            self._look_at(deadline)

    def postpone(self, seconds: float) -> None:
        """Let no future time out for so long."""
        self._postponed_until = self._loop.time() + seconds

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, inf

    def _look_at(self, when: float) -> None:
        self.close()
        self._timer, self._timer_at = self._loop.call_at(when, self._look), when

    def _look(self) -> None:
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
