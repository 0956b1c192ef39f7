"""When a replica ticks without an event: often while it works, seldom while it is idle. Pure."""

from __future__ import annotations

from math import inf

#: the interval while the log changes; at each, work that was put off is done if its batch is due
TICK_S = 0.02
#: a replica is idle when it has had no work for this long
IDLE_AFTER_S = 0.04
#: a tick that comes later than this shows that the process was not scheduled
LATE_S = 0.06
#: timers aim behind their time by this much, since they may fire a little early
SLACK_S = 0.001


class TickSchedule:
    """The time of one replica's next periodic tick."""

    def __init__(self, heartbeat_s: float, now: float) -> None:
        self.due_at = now
        # Longer than the interval of heartbeats: an idle follower is woken by these alone.
        self._idle_s = 1.5 * heartbeat_s
        self._busy_until = -inf

    def plan(self, now: float, deadline: float, *, busy: bool) -> None:
        """Set `due_at` after a tick that began at `now`: soon while the replica is busy, late once it is idle.

        `deadline` is the time of the next election or heartbeat, which `due_at` does not pass.
        """
        if busy:
            self._busy_until = now + IDLE_AFTER_S
        if now >= self._busy_until:
            self.due_at = now + self._idle_s
        elif not now < self.due_at <= now + TICK_S:
            self.due_at = now + TICK_S
        if now <= deadline < self.due_at:
            self.due_at = deadline
