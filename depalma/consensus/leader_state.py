"""What a leader keeps for its term: its followers, which of them count, and the rounds that prove its leadership.

The difficulty is a follower whose disk was replaced. Raft assumes that a replica remembers its votes and
acknowledgements; one that has forgotten them could let a deposed leader commit again, or serve a stale read. So a
replica counts for nothing until it has *joined*: it holds the log up to an entry that a majority committed without it,
after it connected. In a new cluster nobody has joined, so there the leader counts its *founders*, the voters that have
stayed connected since they elected it. Counting every member at once, as plain Raft does, lets the simulation lose
acknowledged entries. The price is that nothing is committed while one of three replicas is away and another is new.
DESIGN.md has the proof.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable

from depalma.consensus.log import Log
from depalma.consensus.messages import AppendReply, Install, InstallReply, Message
from depalma.consensus.replication import LOST_AFTER_HEARTBEATS, Follower, ReplicationMode, next_append
from depalma.consensus.settings import MIB
from depalma.consensus.snapshot import SnapshotStore

logger = logging.getLogger(__name__)

INSTALL_BYTES = 1 * MIB
#: a follower learns of a commit with the next entries, or after this time
COMMIT_NOTICE_S = 0.015


class LeaderState:
    """Replicates the log to the followers while this replica leads in `term`; see DESIGN.md for `joined`."""

    def __init__(
        self,
        *,
        term: int,
        log: Log,
        snapshots: SnapshotStore,
        peers: tuple[str, ...],
        founders: Iterable[str] | None,
        heartbeat_s: float,
        send: Callable[[str, Message], None],
        now: float,
    ) -> None:
        self.term = term
        #: the first entry of this term; once it is committed, so are all earlier ones
        self.first_index = log.last_index + 1
        #: number of the last round of messages; a read waits until a majority has answered its round
        self.round = 0
        self._log = log
        self._snapshots = snapshots
        self._heartbeat_s = heartbeat_s
        self._send = send
        #: everyone who gets entries: the other members, and learners
        self._followers: dict[str, Follower] = {}
        self._voters: tuple[str, ...] = ()
        #: the voters that were first to acknowledge lately, as many as a majority needs
        self._quickest: list[str] = []
        self._learners: frozenset[str] = frozenset()
        #: in a new cluster, the peers that voted for this leader and have stayed connected; they count before they join
        self._founders = set(founders or ())
        self._founding = founders is not None
        self.set_voters(peers, now)

    @property
    def answered_round(self) -> int:
        """The last round that a majority has answered; no later term had a leader when it was sent."""
        needed = (len(self._voters) + 1) // 2
        if not needed:
            return self.round
        answered = sorted((self._followers[peer].round_answered for peer in self._voters), reverse=True)
        return answered[needed - 1]

    def follower(self, peer: str) -> Follower | None:
        """The leader's view of a peer, None if it gets no entries."""
        return self._followers.get(peer)

    def set_voters(self, peers: tuple[str, ...], now: float) -> None:
        """Set the other members, whose acknowledgements count."""
        self._voters = peers
        self._quickest = list(peers[: (len(peers) + 1) // 2])
        self._keep_followers(now)

    def set_learners(self, peers: Iterable[str], now: float) -> None:
        """Set the learners, who get entries and do not count."""
        self._learners = frozenset(peers)
        self._keep_followers(now)

    def _keep_followers(self, now: float) -> None:
        """Make `_followers` match the voters and learners. Known followers keep their progress."""
        known = self._followers
        fresh = self._log.last_index + 1
        self._followers = {
            peer: known.get(peer) or Follower(next=fresh, progress_at=now)
            for peer in sorted({*self._voters, *self._learners})
        }

    def transferring(self, connected: Iterable[str]) -> bool:
        """Whether a snapshot is being sent to one of these peers."""
        return any(self._followers[peer].transfer is not None for peer in connected if peer in self._followers)

    def elected_by(self, peer: str) -> None:
        """Record a peer's vote for this leader.

        Normally a follower's acknowledgements count only once it has `joined`, that is, caught up after starting on an
        empty disk. In a new cluster nobody has, so the leader's voters (its founders) count from the start.
        """
        if self._founding:
            self._founders.add(peer)

    def reconnected(self, peer: str) -> None:
        """Probe a follower again on its new connection. It stops being a founder, since it may have a new disk."""
        self._founders.discard(peer)
        if peer in self._followers:
            self._followers[peer].reconnected()

    def on_reply(self, peer: str, message: AppendReply | InstallReply, now: float) -> int | None:
        """Handle an answer of this term; returns the follower's match index.

        Returns None if the answer does not count: a follower that has not joined may have forgotten a promise to a
        later leader.
        """
        follower = self._followers.get(peer)
        if follower is None:
            return None
        follower.joined = message.joined
        counts = message.joined or peer in self._founders
        if counts:
            follower.join_after, follower.join_index = None, 0
            follower.round_answered = max(follower.round_answered, message.round)
        elif follower.join_after is None:
            follower.join_after = self._log.last_index
        if isinstance(message, InstallReply):
            self._on_install_reply(follower, message, now)
        elif message.accepted:
            follower.accepted(message.match, now)
            if peer not in self._quickest and peer in self._voters:
                self._replace_slower(peer, follower.match)
        elif follower.refused(message.refused, message.hint, now):
            logger.error("%s has lost entries that it had acknowledged; was its directory replaced?", peer)
        return follower.match if counts else None

    def _replace_slower(self, peer: str, match: int) -> None:
        """Give the peer the place of one of the quickest followers that it has overtaken, if there is one."""
        for position, other in enumerate(self._quickest):
            if self._followers[other].match < match:
                self._quickest[position] = peer
                return

    def _quickest_suffice(self, connected: Collection[str]) -> bool:
        """Whether the quickest followers can commit without the others: all are connected, joined and streaming."""
        for peer in self._quickest:
            follower = self._followers[peer]
            if not (follower.joined and follower.mode is ReplicationMode.STREAM and peer in connected):
                return False
        return True

    def needs_no_op(self, connected: Collection[str], commit_index: int) -> bool:
        """Whether to append an empty entry so that a follower that began on an empty disk can join, and so vote.

        A follower joins by an entry that was appended after it connected, and an idle cluster appends none.
        """
        for peer, follower in self._followers.items():
            if follower.join_after == commit_index == self._log.last_index <= follower.match and peer in connected:
                return True
        return False

    def _set_join_index(self, peer: str, follower: Follower, commit_index: int) -> bool:
        """Determine the log index that a follower must reach to join. Returns True if it was just set.

        It is the index of an entry that was appended after the follower connected, and committed by a majority without
        it. Had a member of that majority helped to elect a later leader, it would have refused the entry. A founder
        only needs this term's first entry, since a new cluster has had no such leader.
        """
        if follower.join_index:
            return False
        if peer in self._founders and commit_index >= self.first_index:
            follower.join_index = self.first_index
        elif follower.join_after is not None and commit_index > follower.join_after:
            follower.join_index = commit_index
        return follower.join_index > 0

    def replicate(
        self, connected: Collection[str], commit_index: int, *, heartbeat: bool, to_all: bool, now: float
    ) -> None:
        """Send each connected follower the entries or the piece of a snapshot that it needs now.

        Unless `to_all`, entries go to the quickest followers only: the others get them in a batch, for one wake-up and
        one sync.
        """
        for peer, follower in self._followers.items():
            if peer not in connected or (not (heartbeat or to_all) and self._can_wait(peer, follower, connected)):
                continue
            can_join = not follower.joined and self._set_join_index(peer, follower, commit_index)
            if not follower.awaits_reply():
                follower.progress_at = now
            elif now - follower.progress_at > LOST_AFTER_HEARTBEATS * self._heartbeat_s:
                follower.timed_out()
                follower.progress_at = now
            if follower.transfer is None and follower.next <= self._log.base_index:
                assert self._snapshots.newest is not None, "a log without its beginning needs a snapshot"
                follower.start_transfer(self._snapshots.newest)
            if follower.transfer is not None:
                self._send_install(peer, follower, heartbeat)
            else:
                self._send_appends(peer, follower, commit_index, heartbeat or can_join, now)

    def _can_wait(self, peer: str, follower: Follower, connected: Collection[str]) -> bool:
        """Whether sending to this follower can wait for the next batch, because no commit and no read depends on it."""
        if not follower.joined or follower.mode is not ReplicationMode.STREAM or follower.round_sent < self.round:
            return False
        if follower.next > self._log.last_index:
            return True
        return peer not in self._quickest and self._quickest_suffice(connected)

    def _send_appends(self, peer: str, follower: Follower, commit_index: int, heartbeat: bool, now: float) -> None:
        """Send a follower the entries that its window allows, or an empty message as heartbeat or commit notice."""
        notice = follower.commit_sent < commit_index and now - follower.sent_at >= COMMIT_NOTICE_S
        empty = heartbeat or notice
        while message := next_append(
            follower,
            self._log,
            term=self.term,
            commit_index=commit_index,
            round_number=self.round,
            heartbeat=empty,
        ):
            empty = False
            follower.sent_at = now
            self._send(peer, message)
            if follower.next > self._log.last_index:
                return

    def _send_install(self, peer: str, follower: Follower, heartbeat: bool) -> None:
        """Send a follower the next piece of the snapshot.

        Only one piece is in flight. Until it is answered, heartbeats and read rounds go as messages without data.
        """
        newest, transfer = self._snapshots.newest, follower.transfer
        assert transfer is not None
        assert newest is not None
        if transfer.snapshot is not newest:
            transfer = follower.start_transfer(newest)  # the file of the older one has been removed
        if transfer.in_flight and not heartbeat and follower.round_sent == self.round:
            return
        snapshot = transfer.snapshot
        data = b""
        if not transfer.in_flight:
            data = self._snapshots.read_chunk(snapshot, transfer.offset, INSTALL_BYTES)
            transfer.in_flight = True
        follower.round_sent = self.round
        self._send(peer, Install(self.term, self.round, snapshot.index, transfer.offset, snapshot.size_bytes, data))

    def _on_install_reply(self, follower: Follower, message: InstallReply, now: float) -> None:
        """Advance a snapshot transfer to the offset that the follower asks for, or end it if the follower is done."""
        transfer = follower.transfer
        if transfer is None or transfer.snapshot.index != message.index:
            return
        follower.progress_at = now
        if message.match:
            follower.end_transfer(message.match, now)
        else:
            transfer.offset = message.offset
            transfer.in_flight = False
