"""Virtual time: clocks that only move when told to, and a timeline of planned actions."""

from __future__ import annotations

import heapq
from collections.abc import Callable


class ManualClock:
    """A `depalma.consensus.clock.Clock` that only moves by `advance`.

    >>> clock = ManualClock()
    >>> clock.advance(1.5)
    >>> clock.monotonic()
    1.5
    """

    __slots__ = ("_now", "epoch")

    def __init__(self, *, epoch: float = 1_700_000_000.0) -> None:
        self._now = 0.0
        #: `time()` when `monotonic()` is 0
        self.epoch = epoch

    def monotonic(self) -> float:
        """Seconds since the clock was made."""
        return self._now

    def time(self) -> float:
        """Seconds since the Unix epoch: the chosen start plus `monotonic`."""
        return self.epoch + self._now

    def advance(self, seconds: float) -> None:
        """Move the clock forward. Raises ValueError for a step back."""
        if seconds < 0:
            raise ValueError(f"time does not go back by {-seconds} s")
        self._now += seconds


class SkewedClock:
    """The clock of one machine, with its own rate and time of day, which may jump forward.

    >>> clock = SkewedClock(base := ManualClock(), rate=1.1)
    >>> base.advance(10.0)
    >>> clock.monotonic()
    11.0
    """

    __slots__ = ("_base", "_jumped_s", "_offset_s", "_rate", "_wall_s")

    def __init__(self, base: ManualClock, *, rate: float = 1.0, offset_s: float = 0.0, wall_s: float = 0.0) -> None:
        self._base = base
        self._rate = rate
        self._offset_s = offset_s
        self._wall_s = wall_s
        self._jumped_s = 0.0

    def monotonic(self) -> float:
        """Seconds by this clock since its own origin."""
        return self._offset_s + self._jumped_s + self._base._now * self._rate

    def time(self) -> float:
        """Seconds since the Unix epoch, wrong by `wall_s`, the rate and the jumps."""
        return self._base.epoch + self._wall_s + self._jumped_s + self._base.monotonic() * self._rate

    def true_s(self, until_s: float) -> float:
        """True seconds until this clock shows `until_s` if it does not jump; at least 0."""
        return max(0.0, (until_s - self.monotonic()) / self._rate)

    def jump(self, seconds: float) -> None:
        """Jump forward, as after a suspend. Raises ValueError for a step back."""
        if seconds < 0:
            raise ValueError(f"time does not go back by {-seconds} s")
        self._jumped_s += seconds

    def leave_out(self, seconds: float) -> None:
        """Take back `seconds` of true time during which this clock stood still. Nobody may have read it meanwhile."""
        self._jumped_s -= seconds * self._rate


class Timeline:
    """Runs planned actions and moves a ManualClock from one to the next.

    Actions that are due at the same instant run in the order in which they were planned, so a run repeats exactly.
    """

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self._planned: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        """Plan an action `delay_s` seconds from now."""
        self._count += 1
        heapq.heappush(self._planned, (self.clock._now + delay_s, self._count, action))

    def run_for(self, seconds: float) -> None:
        """Advance the time and run the actions that become due."""
        clock, planned = self.clock, self._planned
        until = clock._now + seconds
        while planned and planned[0][0] <= until:
            at, _, action = heapq.heappop(planned)
            if at > clock._now:
                clock._now += at - clock._now
            action()
        clock.advance(max(0.0, until - clock._now))
