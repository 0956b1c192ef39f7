"""Decides when a replica does the work that no caller waits for. Pure.

That work is a leader's sending to the slower followers, and a follower's applying. During a burst of small entries,
doing it for each entry would delay the next commit, so it is done in batches.
"""

from __future__ import annotations

from math import inf

#: a burst of entries has ended, or is stuck, after this time without a new entry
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
        """Returns whether the deferred work is due, and if so begins the next batch.

        It is due when the batch is old or large enough, or the burst of entries has ended. `written_bytes` is the total
        that the journal has written so far.
        """
        is_full = now - self._since >= BATCH_S or written_bytes - self._since_bytes >= BATCH_BYTES
        if is_full or now - self.busy_at >= PAUSE_S:
            self._since, self._since_bytes = now, written_bytes
            return True
        return False
