"""Flow control towards one follower: its next and match index, and the next AppendEntries to send. Pure.

Within a term `match` only grows. `next` only decreases after a refusal of the probe in flight, and a refusal causes at
most one new probe, so that a slow follower cannot cause a storm of resends.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from depalma.consensus.log import Log
from depalma.consensus.messages import Append
from depalma.consensus.settings import MIB
from depalma.consensus.snapshot import Snapshot

APPEND_BYTES = 1 * MIB
APPEND_ENTRIES = 512
#: a probe may be refused, so it carries no more than this
PROBE_BYTES = 4096
WINDOW_BYTES = 8 * MIB
WINDOW_MESSAGES = 256
#: messages without an answer for this many heartbeats count as lost
LOST_AFTER_HEARTBEATS = 4


class ReplicationMode(Enum):
    """How a follower gets entries."""

    #: one message at a time, until the leader knows where the logs match
    PROBE = "probe"
    #: many messages in flight
    STREAM = "stream"
    #: the log no longer has the follower's next entry, so it gets a snapshot first
    SNAPSHOT = "snapshot"


@dataclass(slots=True)
class SnapshotTransfer:
    """The progress of sending a snapshot, one piece at a time."""

    snapshot: Snapshot
    offset: int = 0
    in_flight: bool = False


@dataclass(slots=True)
class Follower:
    """A leader's view of one follower."""

    next: int
    match: int = 0
    mode: ReplicationMode = ReplicationMode.PROBE
    #: last index and size of each message in flight
    window: deque[tuple[int, int]] = field(default_factory=deque)
    window_bytes: int = 0
    probe_in_flight: bool = False
    #: when an answer last showed progress
    progress_at: float = 0.0
    sent_at: float = 0.0
    commit_sent: int = 0
    round_sent: int = 0
    round_answered: int = 0
    transfer: SnapshotTransfer | None = None
    #: whether the follower has joined, and so may vote and be elected
    joined: bool = False
    #: the end of the log when the follower first said, on this connection, that it has not joined
    join_after: int | None = None
    #: the follower joins once it holds the log up to here; 0: not known yet
    join_index: int = 0

    def reconnected(self) -> None:
        """Messages in flight are lost: probe again. The follower may have got a new disk meanwhile."""
        self.join_after, self.join_index = None, 0
        if self.transfer is not None:
            self.transfer.in_flight = False
        else:
            self._probe(self.match + 1 if self.match else self.next)

    def accepted(self, match: int, now: float) -> None:
        """Handle an acknowledgement up to `match`: free the window up to there, and stop probing."""
        if match > self.match:
            self.match = match
        self.progress_at = now
        while self.window and self.window[0][0] <= match:
            self.window_bytes -= self.window.popleft()[1]
        if self.mode is ReplicationMode.PROBE:
            self.mode = ReplicationMode.STREAM
            self.probe_in_flight = False
            self.next = self.match + 1
        else:
            self.next = max(self.next, self.match + 1)

    def refused(self, prev_index: int, hint: int, now: float) -> bool:
        """Handle a follower's refusal of the entries after `prev_index`, by probing at an earlier index.

        Refusals of older messages are ignored, so that one mismatch causes one resend. Returns True if the follower has
        lost entries that it had acknowledged, as after its disk was replaced.
        """
        self.progress_at = now
        if self.mode is ReplicationMode.STREAM:
            if prev_index > self.match:
                self._probe(self.match + 1)
            return False
        if self.mode is not ReplicationMode.PROBE or not self.probe_in_flight or prev_index != self.next - 1:
            return False  # an answer to an older message
        lost = prev_index <= self.match
        if lost:
            self.match = 0
        self._probe(max(self.match + 1, min(prev_index, hint)))
        return lost

    def timed_out(self) -> None:
        """No answer for too long: send again after the last match."""
        if self.transfer is not None:
            self.transfer.in_flight = False
        elif self.mode is ReplicationMode.STREAM:
            self._probe(self.match + 1)
        else:
            self.probe_in_flight = False

    def awaits_reply(self) -> bool:
        """Whether a message is in flight."""
        if self.transfer is not None:
            return self.transfer.in_flight
        return bool(self.window) or self.probe_in_flight

    def start_transfer(self, snapshot: Snapshot) -> SnapshotTransfer:
        """Switch this follower to receiving a snapshot from its beginning, and forget the messages in flight."""
        self._probe(self.next)
        self.mode = ReplicationMode.SNAPSHOT
        self.transfer = SnapshotTransfer(snapshot)
        return self.transfer

    def end_transfer(self, match: int, now: float) -> None:
        """The follower's log matches up to `match`, so it needs no (more of the) snapshot."""
        self.transfer = None
        self.match = max(self.match, match)
        self.progress_at = now
        self._probe(self.match + 1)

    def _probe(self, next_index: int) -> None:
        """Forget all messages in flight, and send one message at a time from `next_index` until the logs match."""
        self.mode = ReplicationMode.PROBE
        self.next = next_index
        self.probe_in_flight = False
        self.window.clear()
        self.window_bytes = 0


def next_append(
    follower: Follower, log: Log, *, term: int, commit_index: int, round_number: int, heartbeat: bool
) -> Append | None:
    """Return the next message for the follower; call again until there is none.

    It is empty only if `heartbeat` asks for one, or the follower has not seen this round yet.
    """
    empty = heartbeat or follower.round_sent < round_number
    prev = follower.next - 1
    entries: list[tuple[int, bytes]] = []
    if follower.mode is ReplicationMode.PROBE:
        if follower.probe_in_flight and not empty:
            return None
        if not follower.probe_in_flight:
            entries = _entries(log, follower.next, PROBE_BYTES)
            if sum(len(command) for _, command in entries) > PROBE_BYTES:
                entries = []
    else:
        full = follower.window_bytes >= WINDOW_BYTES or len(follower.window) >= WINDOW_MESSAGES
        if not full:
            entries = _entries(log, follower.next)
        if not entries and not empty:
            return None
        if entries:
            size = sum(len(command) for _, command in entries)
            follower.next += len(entries)
            follower.window.append((prev + len(entries), size))
            follower.window_bytes += size
    follower.probe_in_flight = follower.mode is ReplicationMode.PROBE
    follower.round_sent = round_number
    follower.commit_sent = commit_index
    return Append(term, round_number, commit_index, prev, log.term_at(prev), entries, follower.join_index)


def _entries(log: Log, first: int, limit_bytes: int = APPEND_BYTES) -> list[tuple[int, bytes]]:
    """The next entries, at least one however large it is."""
    found = log.entries(first, APPEND_ENTRIES, limit_bytes)
    return [(term, command) for command, _, term in found]
