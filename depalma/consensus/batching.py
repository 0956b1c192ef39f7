"""When a replica does the work that no caller waits for: sending to the slower followers, a follower's applying. Pure.

Done for each of a row of small entries, it would take the processor from the next one; together it costs less.
"""

from __future__ import annotations

from math import inf

#: a row of entries has ended, or is stuck, after this time without one
PAUSE_S = 0.01
#: limits of a batch; a larger one would hold up an acknowledgement for too long
BATCH_S = 0.1
BATCH_BYTES = 32 * 1024


class Batching:
    """The batch that one replica is collecting."""

    def __init__(self) -> None:
        #: when the leader last committed, or the follower last got entries
        self.busy_at = -inf
        self._since = -inf
        self._since_bytes = 0

    def take(self, now: float, written_bytes: int) -> bool:
        """Returns whether the batch is due, and begins the next one then. `written_bytes`: of the journal, so far."""
        is_full = now - self._since >= BATCH_S or written_bytes - self._since_bytes >= BATCH_BYTES
        if is_full or now - self.busy_at >= PAUSE_S:
            self._since, self._since_bytes = now, written_bytes
            return True
        return False
