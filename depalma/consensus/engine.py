"""One replica's Raft: elections, commitment and replication, with the guards that PySyncObj lacks. No I/O.

PySyncObj's elections and commitment hold up under faults, but its handling of messages does not: it truncates matching
entries, counts a repeated vote twice, accepts acknowledgements of earlier terms, and has no pre-vote. So the library
never sees a peer's message directly. The engine checks each one first and passes on only what is safe. The guards on
elections only withhold votes or delay elections, which Raft always allows. A Raft of our own was rejected: it would
need the same disk and wire code, and a new election core to prove (docs/adr/0003). DESIGN.md gives the argument for
each guard.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Protocol

from depalma.consensus.append_filter import AppendAccepted, filter_append
from depalma.consensus.clock import Clock
from depalma.consensus.election import JOINED_MISMATCH, CandidateLog, ElectionTiming, PreVoteRound
from depalma.consensus.envelope import NO_OP
from depalma.consensus.errors import SnapshotDamaged
from depalma.consensus.journal import Journal
from depalma.consensus.leader_state import LeaderState
from depalma.consensus.membership import Membership
from depalma.consensus.messages import (
    Append,
    AppendReply,
    Install,
    InstallReply,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from depalma.consensus.pacing import LATE_S, Batching, TickSchedule
from depalma.consensus.pysyncobj_adapter import ELECTION_DUE, Raft
from depalma.consensus.snapshot import Snapshot, SnapshotStore, reconcile

logger = logging.getLogger(__name__)

#: committed entries are applied for at most this long at a time, so that the event loop is not blocked
APPLY_S = 0.02
#: an entry that comes this long after the last commit begins a new burst, and goes to all followers at once
ROW_GAP_S = 0.03


class EngineCallbacks(Protocol):
    """What the engine needs from the replica that owns it."""

    def send(self, peer: str, message: Message) -> None:
        """Put the message into the outbox, which is sent at the end of the tick."""
        ...

    def append_proposals(self) -> None:
        """Append the proposed log commands; called while this replica leads."""
        ...

    def apply_entry(self, index: int, entry: bytes) -> bool:
        """Apply the next committed entry, or a slice of it; it is passed again until this returns True."""
        ...

    def restore(self, snapshot: Snapshot, state: Iterable[bytes]) -> None:
        """Replace the state machine's state by that of the snapshot."""
        ...

    def role_changed(self, leading: bool) -> None:
        """This replica now takes itself for the leader, or no longer does."""
        ...


class Engine:
    """Raft for one replica, driven by `receive` (messages) and `tick` (time).

    It changes the journal in memory and hands messages to `callbacks`; the owner flushes the journal before it sends
    one that depends on it, and before the next tick.
    """

    #: replaced by tests that plant a bug
    filter_append = staticmethod(filter_append)

    def __init__(
        self,
        *,
        me: str,
        membership: Membership,
        journal: Journal,
        snapshots: SnapshotStore,
        clock: Clock,
        timing: ElectionTiming,
        callbacks: EngineCallbacks,
    ) -> None:
        self._me = me
        self._membership = membership
        #: the other members, and how many members (this replica included) are a majority
        self._peers: tuple[str, ...] = ()
        self._majority = 1
        self._members_seen: int | None = None  #: the version of the membership that `_peers` was derived from
        #: whether the log says that this replica is a member
        self.is_member = False
        self._journal = journal
        self._log = journal.log
        self._snapshots = snapshots
        self._clock = clock
        self._timing = timing
        self._callbacks = callbacks
        #: the peers with an open connection
        self.connected_peers: set[str] = set()
        #: set while this replica leads; read-only for others
        self.leader_state: LeaderState | None = None
        self._pre_vote_round = PreVoteRound()
        self._votes: set[str] = set()
        #: the peers whose connection has been open since this replica's last election began
        self._connected_since_election: set[str] = set()
        self._heartbeat_due = False
        self._leader_heard_at = float("-inf")
        self.schedule = TickSchedule(timing.heartbeat_s, clock.monotonic())
        self._batching = Batching()
        #: since the last tick: a leader has sent entries; a follower has answered
        self._got_entries = self._got_reply = False
        #: whether another tick has work to do at once, without a new message or a timeout
        self.needs_tick = False
        self._indexes_seen = (0, 0)  #: the last log index and the commit index, as of the previous tick
        #: set by the owner: committed entries wait, and the state machine stays as it is
        self.is_held = False
        self._paused_entry = 0  #: the last entry that needed several slices to be applied
        self._grace_given = False  #: the election was delayed once since the leader was last heard
        self._warned_not_joined = False
        self._reply_round = 0  #: the round and the match index for the acknowledgement that `on_accepted` sends
        self._reply_match = 0
        self._asked_by_leader = False  #: the coming election is a transfer of leadership
        self._raft = Raft(self, me=me, journal=journal, clock=clock, timing=timing)

    def start(self, snapshot: Snapshot | None) -> None:
        """Set the applied and the commit index at start-up. `snapshot` is the one that was restored, if any."""
        applied = snapshot.index if snapshot is not None else self.applied
        self._raft.start(applied, min(max(self._journal.commit_index, applied), self._log.last_index))
        self._update_members()
        if self.is_member and not self._peers:
            self._start_election()  # a single replica has no leader to wait for

    # -- state ---------------------------------------------------------------------------------------------------

    @property
    def leading(self) -> bool:
        """Whether this replica takes itself for the leader; a newer one may exist already."""
        return self._raft.leading

    @property
    def established(self) -> bool:
        """Whether this replica leads and has applied everything that earlier leaders committed."""
        return self.leader_state is not None and self.applied >= self.leader_state.first_index

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def leader_id(self) -> str | None:
        """The leader of this term, if one is known and connected."""
        leader = self._raft.leader
        return leader if leader == self._me or leader in self.connected_peers else None

    @property
    def commit_index(self) -> int:
        """The last log entry known to be committed."""
        return self._raft.commit_index

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def applied(self) -> int:
        """The last log entry applied."""
        return self._raft.applied

    @property
    def settled(self) -> bool:
        """Whether this leader may change the members: `established`, and the last change is committed."""
        return self.established and self._membership.index <= self.commit_index

    @property
    def answered_round(self) -> int:
        """The last round of messages of this term that a majority has answered."""
        return self.leader_state.answered_round if self.leader_state is not None else 0

    @property
    def transferring(self) -> bool:
        """Whether a snapshot is being sent to a connected follower."""
        return self.leader_state is not None and self.leader_state.transferring(self.connected_peers)

    # -- events --------------------------------------------------------------------------------------------------

    def connected(self, peer: str) -> None:
        """Note a new connection with the peer.

        A leader probes that follower again, since messages in flight are lost.
        """
        self._raft.enter()
        self.connected_peers.add(peer)
        self._connected_since_election.discard(peer)
        if self.leader_state is not None:
            self.leader_state.reconnected(peer)
            self._heartbeat_due = True
        self._raft.connected(peer)

    def disconnected(self, peer: str) -> None:
        """The connection is closed. If the peer was the leader, it is probably dead, so the election comes soon."""
        now = self._raft.enter()
        self.connected_peers.discard(peer)
        self._connected_since_election.discard(peer)
        self._raft.disconnected(peer)
        if not self.leading and self._raft.leader == peer:
            self._raft.deadline = min(self._raft.deadline, now + self._timing.leader_gone())

    def append(self, command: bytes) -> int:
        """Append an entry while leading; returns its index."""
        index = self._log.last_index + 1
        self._journal.append(command, index, self._journal.term)
        if self._members_seen != self._log.membership_changes:
            self._update_members()
        return index

    def send_timeout_now(self, peer: str) -> None:
        """Ask the peer to start an election at once, so that it takes over the leadership."""
        self._callbacks.send(peer, TimeoutNow(self.term))

    def begin_round(self) -> int:
        """Start a new round of messages; a majority of answers to it proves that this replica still leads."""
        assert self.leader_state is not None
        self.leader_state.round += 1
        return self.leader_state.round

    def tick(self, *, busy: bool = False) -> None:
        """Run elections, commit and apply entries, replicate to the followers, and plan the next periodic tick.

        `busy`: the owner polls for something, such as the end of a snapshot, so ticks have to stay frequent.
        """
        raft = self._raft
        now = raft.enter()
        periodic = now >= self.schedule.due_at
        if periodic and now > self.schedule.due_at + LATE_S:
            self._allow_for_late_tick(now)
        was_cut_short, self.needs_tick = self.needs_tick, False
        batching, written_bytes = self._batching, self._journal.written_bytes
        if self.leader_state is not None:
            # The library's tick is skipped unless it has something to commit, apply or time out.
            if periodic or self._got_reply or self._majority == 1 or raft.applied < raft.commit_index:
                raft.tick()
            else:
                self.append_proposals()
        elif raft.deadline < now:
            self._run_election(now)
        else:
            if self._got_entries:
                batching.busy_at = now
            # Applying is deferred while entries arrive, so that it does not delay their acknowledgement.
            if (periodic or not self._got_entries) and (was_cut_short or batching.take(now, written_bytes)):
                self.on_commit()
            else:
                self.needs_tick = was_cut_short
        self._got_entries = self._got_reply = self._asked_by_leader = False
        commit_index = raft.commit_index
        if self.leader_state is not None:
            if commit_index != self._indexes_seen[1]:
                batching.busy_at = now
            is_first = now - batching.busy_at >= ROW_GAP_S
            to_all = busy or ((periodic or is_first) and batching.take(now, written_bytes))
            self._lead(self.leader_state, commit_index, now, to_all=to_all)
            # Keep ticking often while a follower is silent: the leader may have to step down.
            busy = busy or (periodic and raft.all_heard_at < now - 2 * self._timing.heartbeat_s)
        seen, self._indexes_seen = self._indexes_seen, (self._log.last_index, commit_index)
        deadline = raft.deadline if self.leader_state is None else raft.heartbeat_at
        # The only work that a follower defers is applying.
        has_work = raft.applied < commit_index if self.leader_state is None else seen != self._indexes_seen
        self.schedule.plan(now, deadline, busy=busy or has_work)

    def _lead(self, leader: LeaderState, commit_index: int, now: float, *, to_all: bool) -> None:
        """Do the leader's part of a tick: help replicas to join, and send the followers what they lack."""
        # The first leader of a new cluster joins once its first entry is committed.
        if not self._journal.joined and commit_index >= leader.first_index:
            self._journal.set_joined()
        if leader.needs_no_op(self.connected_peers, commit_index):
            self.append(bytes([NO_OP]))
        heartbeat, self._heartbeat_due = self._heartbeat_due, False
        leader.replicate(self.connected_peers, commit_index, heartbeat=heartbeat, to_all=to_all, now=now)
        # A single replica gets no reply that would cause the tick in which its entries are committed.
        if self._majority == 1 and commit_index < self._log.last_index:
            self.needs_tick = True

    def receive(self, peer: str, message: Message) -> None:
        """Handle a message from an authenticated member."""
        now = self._raft.enter()
        match message:
            case Append() | Install():
                self._on_leader_message(peer, message, now)
            case AppendReply() | InstallReply():
                self._on_reply(peer, message, now)
            case PreVote():
                self._on_pre_vote(peer, message, now)
            case PreVoteReply():
                self._on_pre_vote_reply(peer, message)
            case Vote():
                self._on_vote(peer, message, now)
            case TimeoutNow():
                if message.term == self.term and peer == self._raft.leader and self.is_member and not self.leading:
                    self._start_election()
                    self._asked_by_leader = True
            case VoteReply():
                if message.term == self.term and peer in self._peers and peer not in self._votes:
                    self._votes.add(peer)
                    self._raft.receive_vote(peer, message.term)
                    if self.leader_state is not None:
                        self.leader_state.elected_by(peer)

    # -- elections -----------------------------------------------------------------------------------------------

    def _run_election(self, now: float) -> None:
        """At the election deadline, start a pre-vote; or the real election, if `_start_election` asked for it."""
        if self._raft.deadline != ELECTION_DUE:
            self._start_pre_vote(now)
        was_candidate = self._raft.is_candidate
        self._raft.tick()
        if self._raft.is_candidate and not was_candidate:
            self._raft.deadline = now + self._timing.retry()

    def _start_pre_vote(self, now: float) -> None:
        """Ask the others whether they would vote for this replica, without raising the term yet."""
        self._raft.deadline = now + self._timing.retry()
        number = self._pre_vote_round.start(self.term)
        if self._majority == 1:
            self._start_election()
            return
        mine = self._candidate_log
        for peer in sorted(self.connected_peers.intersection(self._peers)):
            self._callbacks.send(peer, PreVote(self.term, number, mine.last_index, mine.last_term, mine.joined))

    def _start_election(self) -> None:
        """Make the library start an election in this tick."""
        self._pre_vote_round.close()
        self._votes.clear()
        self._connected_since_election = set(self.connected_peers)
        self._raft.deadline = ELECTION_DUE

    def _on_pre_vote(self, peer: str, message: PreVote, now: float) -> None:
        """Tell a candidate whether this replica would vote for it. Neither term nor vote changes."""
        candidate = CandidateLog(message.last_term, message.last_index, message.joined)
        granted = not self._sticks_to_leader(now) and self._candidate_log.accepts(candidate)
        if candidate.joined != self._candidate_log.joined and not self._sticks_to_leader(now):
            self._warn_not_joined(peer)
        if granted:
            self._raft.deadline = max(self._raft.deadline, now + self._timing.yield_to_other())
        self._callbacks.send(peer, PreVoteReply(self.term, message.round, granted))
        if not granted and candidate.joined == self._journal.joined and self._is_only_successor(now):
            self._start_pre_vote(now)

    def _is_only_successor(self, now: float) -> bool:
        """Whether this replica should stand for election at once, after it has refused a candidate's shorter log.

        That is so if a majority is two and the leader is gone: the refused candidate cannot win, so the random election
        timeout would avoid no split vote.
        """
        waits = self.is_member and not self._pre_vote_round.open and self._raft.deadline != ELECTION_DUE
        return waits and self._majority == 2 and self._raft.leader is not None and not self._sticks_to_leader(now)

    def _warn_not_joined(self, peer: str) -> None:
        """Log once that a replica that has joined and one that has not refuse to elect each other.

        Nothing else would show why there is no leader although a majority runs.
        """
        if self._warned_not_joined:
            return
        self._warned_not_joined = True
        new, old = (peer, self._me) if self._journal.joined else (self._me, peer)
        logger.warning(JOINED_MISMATCH, old, new, new)

    def _on_pre_vote_reply(self, peer: str, message: PreVoteReply) -> None:
        """Count a pre-vote, and start the real election once a majority would vote for this replica."""
        self._raft.adopt_term(message.term)
        if self.leading or peer not in self._peers:
            return
        if self._pre_vote_round.answer(peer, message.round, message.granted, self.term) >= self._majority:
            self._start_election()

    def _on_vote(self, peer: str, message: Vote, now: float) -> None:
        """Pass a request for a vote to the library, unless a guard withholds the vote.

        A request is ignored while the leader is heard, except in a leadership transfer, and if only one of the two
        replicas has joined (see CandidateLog).
        """
        candidate = CandidateLog(message.last_term, message.last_index, message.joined)
        if (message.transfer or not self._sticks_to_leader(now)) and self._candidate_log.joined == candidate.joined:
            self._raft.receive_vote_request(peer, message.term, message.last_index, message.last_term)

    def _sticks_to_leader(self, now: float) -> bool:
        """Whether this replica refuses votes because it leads, or has heard from its leader recently."""
        if self.leading:
            return True
        return self.leader_id is not None and now - self._leader_heard_at < self._timing.election_s[0]

    def _allow_for_late_tick(self, now: float) -> None:
        """Extend the timeouts after this process was not scheduled, since the peers' messages may be waiting unread.

        A leader delays stepping down. A follower delays its election, but only once for each silence of the leader, so
        that a slow machine still elects.
        """
        if self.leading:
            self._raft.count_followers_heard(now - self._timing.fallback_s + 2 * self._timing.heartbeat_s)
        elif not self._grace_given and self.leader_id is not None:
            self._grace_given = True
            grace = self._timing.heartbeat_s * (1 + self._timing.random.random())
            self._raft.deadline = max(self._raft.deadline, now + grace)

    @property
    def _candidate_log(self) -> CandidateLog:
        """What an election compares of this replica: the end of its log, and whether it has joined."""
        return CandidateLog(self._log.last_term, self._log.last_index, self._journal.joined)

    # -- as a follower -------------------------------------------------------------------------------------------

    def _on_leader_message(self, peer: str, message: Append | Install, now: float) -> None:
        """Handle entries or a piece of a snapshot as a follower. A leader of an earlier term is refused."""
        if message.term < self.term:
            # A stale leader. The library would not answer, and the sender would never learn of the new term.
            self._callbacks.send(peer, AppendReply(self.term, message.round, accepted=False))
            return
        self._leader_heard_at = now
        self._grace_given = False
        self._pre_vote_round.close()
        self._reply_round = message.round
        if isinstance(message, Append):
            self._on_append(peer, message)
        else:
            self._on_install(peer, message)
        if peer not in self.connected_peers:
            # The message was read after the connection had closed, so it is no sign that the leader lives.
            self._raft.deadline = min(self._raft.deadline, now + self._timing.leader_gone())

    def _on_append(self, peer: str, message: Append) -> None:
        """Refuse entries that do not fit the log, or pass the new ones to the library, which acknowledges."""
        found = self.filter_append(self._log, self.commit_index, message.prev_index, message.prev_term, message.entries)
        if not isinstance(found, AppendAccepted):
            self._raft.receive_heartbeat(peer, message.term)
            refusal = AppendReply(
                self.term,
                message.round,
                accepted=False,
                refused=found.prev_index,
                hint=found.hint,
                joined=self._journal.joined,
            )
            self._callbacks.send(peer, refusal)
            return
        self._reply_match = found.matched
        if found.entries:
            self._got_entries = True
        # With the log up to `join_index`, this replica has all that it may ever have acknowledged, and may vote.
        if 0 < message.join_index <= found.matched:
            self._journal.set_joined()
        self._raft.receive_append(peer, message.term, message.commit_index, found)
        if self._members_seen != self._log.membership_changes:
            self._update_members()

    def _on_install(self, peer: str, message: Install) -> None:
        """Store a piece of the leader's snapshot, install the snapshot after the last piece, and reply."""
        self._raft.receive_heartbeat(peer, message.term)
        offset = match = 0
        # This replica already has all that the snapshot holds, so the leader can go on with entries.
        if message.index <= self.commit_index:
            match = self.commit_index
            self._snapshots.discard_received()
        else:
            offset = self._snapshots.receive_chunk(message.index, message.size, message.offset, message.data)
            if offset == message.size:
                offset, match = 0, self._finish_install()
        joined = self._journal.joined
        self._callbacks.send(peer, InstallReply(self.term, message.round, message.index, offset, match, joined))

    def _finish_install(self) -> int:
        """Install the received snapshot; returns its index, or 0 if it is damaged."""
        try:
            snapshot, state = self._snapshots.finish_received()
        except SnapshotDamaged as error:
            logger.error("received a bad snapshot, asking for it again: %s", error)
            return 0
        self._callbacks.restore(snapshot, state)
        reconcile(self._journal, snapshot)
        self._membership.rebase(snapshot.member_list)
        self._raft.start(snapshot.index, snapshot.index)
        self._journal.commit_index = snapshot.index
        self._update_members()
        return snapshot.index

    # -- as the leader -------------------------------------------------------------------------------------------

    def _on_reply(self, peer: str, message: AppendReply | InstallReply, now: float) -> None:
        """Handle a follower's reply. One with a later term ends this replica's leadership."""
        self._raft.adopt_term(message.term)
        # An acknowledgement from an earlier term does not count: the follower may have replaced entries since.
        if self.leader_state is not None and message.term == self.leader_state.term:
            self._got_reply = True
            self._raft.note_response(peer, self.leader_state.on_reply(peer, message, now), now)

    # -- members -------------------------------------------------------------------------------------------------

    def _update_members(self) -> None:
        """Adopt the newest member list in the log; it is in force as soon as it is appended."""
        if self._members_seen == self._membership.version:
            return
        self._members_seen = self._membership.version
        members = self._membership.current.ids
        self.is_member = self._me in members
        self._peers = tuple(sorted(member for member in members if member != self._me))
        self._majority = len(members) // 2 + 1
        self._raft.set_members(self._peers, self.connected_peers, member=self.is_member)
        if self.leader_state is not None:
            self.leader_state.set_voters(self._peers, self._clock.monotonic())

    # -- RaftCallbacks -------------------------------------------------------------------------------------------

    def on_vote_wanted(self, peer: str, term: int) -> None:
        """Send a peer the request for its vote; the library calls this when this replica becomes a candidate."""
        mine = self._candidate_log
        self._callbacks.send(peer, Vote(term, mine.last_index, mine.last_term, mine.joined, self._asked_by_leader))

    def on_vote_given(self, peer: str, term: int) -> None:
        """Tell a candidate that the library has granted it this replica's vote."""
        self._callbacks.send(peer, VoteReply(term))

    def on_accepted(self, peer: str) -> None:
        """Acknowledge the leader's current message; the library calls this once it has appended the entries."""
        reply = AppendReply(
            self.term, self._reply_round, accepted=True, match=self._reply_match, joined=self._journal.joined
        )
        self._callbacks.send(peer, reply)

    def on_heartbeat_due(self) -> None:
        """Have the leader send all followers a heartbeat in this tick; the library calls this when one is due."""
        self._heartbeat_due = True

    def append_proposals(self) -> None:
        """Have the owner append its queued log commands; called during a leader's tick."""
        self._callbacks.append_proposals()

    def on_commit(self) -> None:
        """Apply committed entries in order, but stop before heartbeats would be late."""
        if self.is_held:
            return
        raft, started = self._raft, self._clock.monotonic()
        for index in range(raft.applied + 1, raft.commit_index + 1):
            if self._callbacks.apply_entry(index, self._log.entry(index)[0]):
                raft.applied = index
            else:
                self._paused_entry = index
            # Also at the end of a long entry: readers and snapshots that waited for it come before the next one.
            if index == self._paused_entry or self._clock.monotonic() - started > APPLY_S:
                self.needs_tick = True
                return

    def on_role(self, leads: bool) -> None:
        """Create the state of a new leadership, or drop that of the old one, and tell the owner."""
        self.leader_state = None
        if leads:
            self._heartbeat_due = True
            self.leader_state = LeaderState(
                term=self.term,
                log=self._log,
                snapshots=self._snapshots,
                peers=self._peers,
                # In a new cluster, voters that have stayed connected cannot have lost their disks since they voted.
                founders=None if self._journal.joined else self._votes & self._connected_since_election,
                heartbeat_s=self._timing.heartbeat_s,
                send=self._callbacks.send,
                now=self._clock.monotonic(),
            )
        self._callbacks.role_changed(leads)
