"""Measures how long the event loop was blocked, by how late a periodic timer fires."""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left
from collections import deque

from depalma.common.event_loop import IDLE_PERIOD_S, until_multiple_s

PERIOD_S = 0.02
#: When the loop has used less than this share of a core for IDLE_AFTER_S, the timer slows to IDLE_PERIOD_S. Otherwise
#: it would be half the work of an idle master.
IDLE_SHARE = 0.1
IDLE_AFTER_S = 1.0
#: Upper bounds of the histogram; delays below the first are noise on any machine.
BOUNDS_S = (0.01, 0.02, 0.03, 0.04, 0.06, 0.08, 0.1, 0.15, 0.2, 0.3, 0.5, 1.0)
_SLOT_S = 10.0
_SLOTS = 6


class EventLoopLag:
    """A histogram of the event loop's stalls. A stall may be measured too short by up to one period of the timer."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)  #: by upper bound; the last: longer than all bounds
        self.total_s = 0.0
        self._worst: deque[tuple[int, float]] = deque(maxlen=_SLOTS)  #: time slot, worst stall in it
        self._due_s = 0.0
        self._busy_s = 0.0  #: when the loop was last found busy or stalled
        self._looked = (0.0, 0.0)  #: when the thread's CPU time was last read, and its value then
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Starts measuring the running event loop."""
        self._busy_s = self._due_s = time.monotonic() + PERIOD_S
        self._timer = asyncio.get_running_loop().call_later(PERIOD_S, self._beat)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def worst_s(self) -> float:
        """Returns the longest stall of the last minute, in seconds."""
        oldest = _slot(time.monotonic()) - _SLOTS
        return max((stall for slot, stall in self._worst if slot > oldest), default=0.0)

    def _beat(self) -> None:
        """Records how late the timer has fired, and sets it again."""
        now = time.monotonic()
        self._note(now, max(0.0, now - self._due_s))
        period_s = self._period_s(now)
        self._due_s = now + period_s
        self._timer = asyncio.get_running_loop().call_later(period_s, self._beat)

    def _period_s(self, now: float) -> float:
        """Returns the time until the next measurement: short while the loop is busy or stalls, otherwise long."""
        looked_s, spent_s = self._looked
        if now - looked_s >= IDLE_PERIOD_S - PERIOD_S:
            self._looked = now, time.thread_time()
            if self._looked[1] - spent_s > IDLE_SHARE * (now - looked_s) or now - self._due_s > PERIOD_S:
                self._busy_s = now
        return PERIOD_S if now - self._busy_s < IDLE_AFTER_S else until_multiple_s(IDLE_PERIOD_S)

    def _note(self, now: float, stall: float) -> None:
        """Adds a stall to the histogram, and to the maximum of its time slot."""
        self.counts[bisect_left(BOUNDS_S, stall)] += 1
        self.total_s += stall
        slot = _slot(now)
        if self._worst and self._worst[-1][0] == slot:
            stall = max(stall, self._worst.pop()[1])
        self._worst.append((slot, stall))


def _slot(now: float) -> int:
    """Returns the number of the period of _SLOT_S seconds that contains `now`. The worst stall is kept for each."""
    return int(now / _SLOT_S)
