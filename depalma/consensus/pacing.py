"""When a replica works without being asked: what no caller waits for, and its ticks. Pure."""

from __future__ import annotations

from math import inf

#: a burst of entries has ended, or is stuck, after this time without a new entry
_PAUSE_S = 0.01
#: limits of a batch; a larger one would hold up an acknowledgement for too long
BATCH_S = 0.1
BATCH_BYTES = 32 * 1024
#: the interval while the log changes; at each, work that was put off is done if its batch is due
TICK_S = 0.02
#: a replica is idle when it has had no work for this long
_IDLE_AFTER_S = 0.04
#: a tick that comes later than this shows that the process was not scheduled
LATE_S = 0.06
#: timers aim behind their time by this much, since they may fire a little early
SLACK_S = 0.001


class Batching:
    """The batch that one replica is collecting of the work that no caller waits for.

    That work is a leader's sending to the slower followers, and a follower's applying. During a burst of small entries,
    doing it for each entry would delay the next commit, so it is done in batches.
    """

    def __init__(self) -> None:
        #: when the leader last committed, or the follower last got entries
        self.busy_at = -inf
        self._since = -inf
        self._since_bytes = 0

    def take(self, now: float, written_bytes: int) -> bool:
        """Returns whether the deferred work is due, and if so begins the next batch.

        It is due when the batch is old or large enough, or the burst of entries has ended. `written_bytes` is the total
        that the journal has written so far.
        """
        is_full = now - self._since >= BATCH_S or written_bytes - self._since_bytes >= BATCH_BYTES
        if is_full or now - self.busy_at >= _PAUSE_S:
            self._since, self._since_bytes = now, written_bytes
            return True
        return False


class TickSchedule:
    """The time of one replica's next periodic tick: often while it works, seldom while it is idle."""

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
            self._busy_until = now + _IDLE_AFTER_S
        if now >= self._busy_until:
            self.due_at = now + self._idle_s
        elif not now < self.due_at <= now + TICK_S:
            self.due_at = now + TICK_S
        if now <= deadline < self.due_at:
            self.due_at = deadline
