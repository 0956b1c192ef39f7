"""Adapter for PySyncObj 0.3.17; no other module uses the library or its private names.

The library's elections and commitment are sound, but it never syncs its journal, puts pickles on the wire and on disk,
and reads a global clock and global random numbers, which a deterministic simulation cannot allow. So PySyncObj only
decides terms, votes, leadership and commitment. This module overrides the private methods that do anything else, and
the log on disk, messages, applying and snapshots are our own. The price is an exact pin of the version. Writing a whole
Raft was rejected, because its election core would have to be proven anew (docs/adr/0003). DESIGN.md explains each guard
and why it is safe.
"""

from __future__ import annotations

import _socket
import socket
import time
from collections.abc import Collection, Iterable
from typing import Any, Protocol

import pysyncobj.syncobj as library
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from depalma.consensus.append_filter import AppendAccepted
from depalma.consensus.clock import Clock
from depalma.consensus.election import ElectionTiming
from depalma.consensus.envelope import NO_OP
from depalma.consensus.journal import Journal
from depalma.consensus.log import Entry

LIBRARY_VERSION = "0.3.17"
#: with this election deadline, the library starts an election in its next tick
ELECTION_DUE = float("-inf")
#: the election deadline of a replica that is no member and must not become a candidate
NEVER = float("inf")

_FOLLOWER = library._RAFT_STATE.FOLLOWER
_CANDIDATE = library._RAFT_STATE.CANDIDATE
_LEADER = library._RAFT_STATE.LEADER

if library._COMMAND_TYPE.NO_OP != NO_OP:
    raise ImportError("the library numbers its no-op otherwise than the log on disk does")

# Importing PySyncObj replaces this function, for the whole process, by one that works on Windows only.
socket.inet_ntop = _socket.inet_ntop

# The library reads the time and makes its journal through module globals. Both are replaced for the whole process by
# functions that serve the replica that is running at the moment, so that replicas with different clocks can share a
# process. The time does not advance while a replica acts: engine and library agree on whether a deadline has passed.
_running_time = time.monotonic()


def _library_time() -> float:
    """Replaces PySyncObj's clock by the time that the running replica has set with `Raft.enter`."""
    return _running_time


def _library_journal(journal: object) -> object:
    """Replaces the library's `createJournal`. The configured "file name" is already our `_JournalView`."""
    return journal


library.monotonicTime = _library_time
library.createJournal = _library_journal


class RaftCallbacks(Protocol):
    """What the library's overridden methods call."""

    def on_vote_wanted(self, peer: str, term: int) -> None:
        """Ask the peer for its vote; this replica is a candidate in `term`."""
        ...

    def on_vote_given(self, peer: str, term: int) -> None:
        """Tell the peer that this replica has voted for it."""
        ...

    def on_accepted(self, peer: str) -> None:
        """Acknowledge the leader's entries, which are in the log."""
        ...

    def on_heartbeat_due(self) -> None:
        """Send a heartbeat to every follower."""
        ...

    def on_commit(self) -> None:
        """Apply the committed entries."""
        ...

    def append_proposals(self) -> None:
        """Append the proposed log commands; called while this replica leads."""
        ...

    def on_role(self, leads: bool) -> None:
        """This replica has become the leader, or has ceased to be."""
        ...


class _Peer(int, Node):  # type: ignore[misc]
    """A member as the library's node.

    It is hashed and compared as the integer made of its id's bytes. That is fast, and unlike the hash of a string it is
    the same in every process, so that sets of members have one order.
    """

    def __new__(cls, name: str) -> _Peer:
        return int.__new__(cls, int.from_bytes(name.encode()))


class _Wire(Transport):  # type: ignore[misc]
    """Turns the library's outgoing messages into callbacks; with our overrides there are only two kinds."""

    ready = True

    def __init__(self, callbacks: RaftCallbacks) -> None:
        super().__init__(None, None, [])
        self._callbacks = callbacks

    def send(self, node: _Peer, message: dict[str, Any]) -> bool:
        """Turn a request for a vote, or a granted vote, that PySyncObj wants to send into a callback."""
        kind = message["type"]
        if kind == "request_vote":
            self._callbacks.on_vote_wanted(node.id, message["term"])
        elif kind == "response_vote":
            self._callbacks.on_vote_given(node.id, message["term"])
        else:
            raise AssertionError(f"the library wants to send {kind!r}")
        return True


class _JournalView:
    """Our journal with the methods that the library calls. Position 0 is the base of the log, as a no-op entry."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal

    def __len__(self) -> int:
        """The number of entries as PySyncObj counts them, with one for the base of the log."""
        return len(self._journal.log) + 1

    def __getitem__(self, position: int) -> Entry:
        """The entry at a list position as PySyncObj uses it: 0 is the base of the log, and -1 the last entry."""
        log = self._journal.log
        return log.entry(log.base_index + position if position >= 0 else log.last_index + 1 + position)

    def add(self, command: bytes, index: int, term: int) -> None:
        self._journal.append(command, index, term)

    def deleteEntriesFrom(self, position: int) -> None:
        """Truncate the log for PySyncObj, which gives a position counted from the log's base and not an index."""
        self._journal.truncate_from(self._journal.log.base_index + position)

    def getRaftCommitIndex(self) -> int:
        return self._journal.commit_index

    def setRaftCommitIndex(self, index: int) -> None:
        self._journal.commit_index = index

    def getCurrentTerm(self) -> int:
        return self._journal.term

    def getVotedForNodeId(self) -> str | None:
        return self._journal.voted_for

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:
        self._journal.set_vote(term, voted_for)

    def onOneSecondTimer(self) -> None:
        # PySyncObj calls this hook of its journal every second, to save the commit index. There is nothing to do,
        # since our journal stores the commit index with each write.
        pass


class _NoPoller:
    """Replaces the poller of the library's own sockets, of which there are none."""

    def poll(self, timeout: float) -> None:
        # PySyncObj polls its own sockets in each tick. There is nothing to do, since it is given none.
        pass


class _SyncObj(SyncObj):  # type: ignore[misc]
    """PySyncObj with our own replication, journal and snapshots. Each override says what it replaces."""

    def __init__(self, callbacks: RaftCallbacks, me: str, journal: Journal, timing: ElectionTiming) -> None:
        self._callbacks = callbacks
        self.member = False
        self._log = journal.log
        self._timing = timing
        conf = SyncObjConf(
            autoTick=False,
            journalFile=_JournalView(journal),
            raftMinTimeout=timing.election_s[0],
            raftMaxTimeout=timing.election_s[1],
            connectionTimeout=timing.election_s[1] * 10,
            appendEntriesPeriod=timing.heartbeat_s,
            leaderFallbackTimeout=timing.fallback_s,
            # avoids a pipe, and sending in the middle of a tick
            appendEntriesUseBatch=True,
            dynamicMembershipChange=False,
            fullDumpFile=None,
            onStateChanged=self._state_changed,
        )
        super().__init__(_Peer(me), [], conf, transport=_Wire(callbacks))
        self._poller = _NoPoller()

    def _state_changed(self, old: int, new: int) -> None:
        """Report that this replica has gained or lost leadership. A former leader starts a new election timeout."""
        if new == _LEADER:
            self._callbacks.on_role(True)
        elif old == _LEADER:
            self._SyncObj__raftElectionDeadline = _library_time() + self._SyncObj__generateRaftTimeout()
            self._callbacks.on_role(False)

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Draw an election timeout from the replica's own random numbers, where the library uses the global ones.

        A replica that is no member never starts an election.
        """
        return self._timing.election() if self.member else NEVER

    def _SyncObj__getCurrentLogIndex(self) -> int:
        """Read the last index directly, where the library makes two look-ups through the journal."""
        return self._log.last_index

    def _SyncObj__getCurrentLogTerm(self) -> int:
        """Read the last entry's term directly, where the library looks the entry up through the journal."""
        return self._log.last_term

    def _SyncObj__getEntries(
        self, first: int | None, count: int | None = None, limit_bytes: int | None = None
    ) -> list[Entry]:
        """Return only the requested entries, where the library copies the whole tail of the log."""
        log = self._log
        if first is None or first < log.base_index or first > log.last_index:
            return []
        count = log.last_index - first + 1 if count is None else count
        if first > log.base_index:
            return log.entries(first, count, limit_bytes)
        return [log.entry(first), *log.entries(first + 1, count - 1, limit_bytes)][:count]

    def _SyncObj__sendAppendEntries(self) -> None:
        """Tell the engine that a heartbeat is due, where the library resends everything that is unacknowledged."""
        self._SyncObj__newAppendEntriesTime = _library_time() + self._timing.heartbeat_s
        self._callbacks.on_heartbeat_due()

    def _SyncObj__sendNextNodeIdx(
        self, node: _Peer, reset: bool = False, nextNodeIdx: int | None = None, success: bool = False
    ) -> None:
        """Have the engine acknowledge an append, where the library acknowledges its whole log, and without a term."""
        if not success:
            raise AssertionError("the append filter lets nothing through that does not fit")
        self._callbacks.on_accepted(node.id)

    def _SyncObj__applyLogEntries(self) -> bool:
        """Have the engine apply committed entries in slices, where the library blocks until all are applied."""
        self._callbacks.on_commit()
        return False

    def _SyncObj__doApplyCommand(self, command: bytes) -> object:
        """Guard against the library's unpickling of an entry. Never reached."""
        raise AssertionError("entries are applied by the engine")

    def _SyncObj__parseChangeClusterRequest(self, command: bytes) -> None:
        """Do nothing, where the library unpickles a membership change. Members come through `Raft.set_members`."""

    def _SyncObj__tryLogCompaction(self) -> None:
        """Do nothing, where the library writes a pickled dump. `Core` takes the snapshots."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        """Guard against the library's unpickling of a dump, which also clears a newer journal. Never reached."""
        raise AssertionError("snapshots are loaded by the replica")

    def _checkCommandsToApply(self) -> None:
        """Have a leader append its proposals, where the library works off its own queue, which followers forward."""
        if self._SyncObj__raftState == _LEADER:
            self._callbacks.append_proposals()


class Raft:
    """Plain names for the library's state and decisions."""

    def __init__(
        self,
        callbacks: RaftCallbacks,
        *,
        me: str,
        journal: Journal,
        clock: Clock,
        timing: ElectionTiming,
    ) -> None:
        self._now = clock.monotonic
        self._me = me
        #: the members whose votes and acknowledgements count
        self._peers: dict[str, _Peer] = {}
        self.enter()
        self._raft = _SyncObj(callbacks, me, journal, timing)

    def enter(self) -> float:
        """Return the time and set the library's clock to it. Call this before any method that reads the clock."""
        global _running_time
        _running_time = self._now()
        return _running_time

    def set_members(self, peers: Iterable[str], connected: Collection[str], *, member: bool) -> None:
        """Set the voting members: these peers, and this replica if it is a `member`.

        For a leader a new peer has no entries yet, and was heard just now.
        """
        raft, wanted = self._raft, {peer: self._peers.get(peer) or _Peer(peer) for peer in peers}
        for gone in self._peers.keys() - wanted.keys():
            self.disconnected(gone)
            raft._SyncObj__raftMatchIndex.pop(self._peers[gone], None)
            raft._SyncObj__lastResponseTime.pop(self._peers[gone], None)
        new, self._peers = wanted.keys() - self._peers.keys(), wanted
        raft._SyncObj__otherNodes = set(wanted.values())
        for peer in new:
            raft._SyncObj__raftMatchIndex[wanted[peer]] = 0
            raft._SyncObj__lastResponseTime[wanted[peer]] = _library_time()
            if peer in connected:
                self.connected(peer)
        if member != raft.member:
            raft.member = member
            raft._SyncObj__raftElectionDeadline = _library_time() + raft._SyncObj__generateRaftTimeout()

    def start(self, applied: int, commit_index: int) -> None:
        """Set what is applied and committed, before the first tick."""
        self._raft._SyncObj__raftLastApplied = applied
        self._raft._SyncObj__raftCommitIndex = commit_index

    def tick(self) -> None:
        """Run one tick of the library."""
        self._raft.doTick(0)

    @property
    def leading(self) -> bool:
        return bool(self._raft._SyncObj__raftState == _LEADER)

    @property
    def is_candidate(self) -> bool:
        return bool(self._raft._SyncObj__raftState == _CANDIDATE)

    @property
    def term(self) -> int:
        return int(self._raft._SyncObj__raftCurrentTerm)

    @property
    def leader(self) -> str | None:
        """The last known leader of this term, this replica included."""
        node = self._raft._SyncObj__raftLeader
        return None if node is None else str(node.id)

    @property
    def commit_index(self) -> int:
        return int(self._raft._SyncObj__raftCommitIndex)

    @property
    def applied(self) -> int:
        return int(self._raft._SyncObj__raftLastApplied)

    @applied.setter
    def applied(self, index: int) -> None:
        self._raft._SyncObj__raftLastApplied = index

    @property
    def deadline(self) -> float:
        """When this replica starts an election unless it hears from a leader; NEVER if it is no member."""
        return float(self._raft._SyncObj__raftElectionDeadline)

    @deadline.setter
    def deadline(self, at: float) -> None:
        self._raft._SyncObj__raftElectionDeadline = at if self._raft.member else NEVER

    @property
    def heartbeat_at(self) -> float:
        """As the leader: when the next heartbeat is due."""
        return float(self._raft._SyncObj__newAppendEntriesTime)

    @property
    def all_heard_at(self) -> float:
        """As the leader: the time of the last answer from the follower that has been silent longest."""
        return float(min(self._raft._SyncObj__lastResponseTime.values(), default=NEVER))

    def connected(self, peer: str) -> None:
        """Tell PySyncObj that a voting member is connected. Other peers, such as learners, are unknown to it."""
        if peer in self._peers:
            self._raft._SyncObj__onNodeConnected(self._peers[peer])

    def disconnected(self, peer: str) -> None:
        """Tell PySyncObj that a voting member is disconnected. Other peers, such as learners, are unknown to it."""
        if peer in self._peers:
            self._raft._SyncObj__onNodeDisconnected(self._peers[peer])

    def adopt_term(self, term: int) -> None:
        """Become a follower in this term if it is later than ours."""
        if term > self.term:
            self._raft._SyncObj__setCurrentTerm(term, None)
            self._raft._SyncObj__setState(_FOLLOWER)
            self._raft._SyncObj__raftLeader = None

    def note_response(self, peer: str, match: int | None, at: float) -> None:
        """As the leader: record an answer of a follower that holds the log up to `match` (None: it does not count)."""
        if peer in self._peers:
            if match is not None:
                self._raft._SyncObj__lastResponseTime[self._peers[peer]] = at
            self._raft._SyncObj__raftMatchIndex[self._peers[peer]] = match or 0

    def count_followers_heard(self, at: float) -> None:
        """As the leader: treat every follower as heard at `at` or later."""
        heard = self._raft._SyncObj__lastResponseTime
        for node in heard:
            heard[node] = max(heard[node], at)

    def receive_vote_request(self, peer: str, term: int, last_index: int, last_term: int) -> None:
        """Pass a candidate's request for a vote to PySyncObj, in the library's own message format."""
        self._receive(
            peer, {"type": "request_vote", "term": term, "last_log_index": last_index, "last_log_term": last_term}
        )

    def receive_vote(self, peer: str, term: int) -> None:
        """Pass a peer's vote for this replica to PySyncObj, in the library's own message format."""
        self._receive(peer, {"type": "response_vote", "term": term})

    def receive_append(self, peer: str, term: int, commit_index: int, filtered: AppendAccepted) -> None:
        """Pass on the entries that the append filter left."""
        self._receive(
            peer,
            {
                "type": "append_entries",
                "term": term,
                # entries after the matching part may not be the leader's
                "commit_index": min(commit_index, filtered.matched),
                "prevLogIdx": filtered.prev_index,
                "prevLogTerm": filtered.prev_term,
                "entries": filtered.entries,
            },
        )

    def receive_heartbeat(self, peer: str, term: int) -> None:
        """Pass on that the peer leads, without entries."""
        self._receive(peer, {"type": "append_entries", "term": term, "commit_index": 0})

    def _receive(self, peer: str, message: dict[str, Any]) -> None:
        """Hand a message to PySyncObj's private handler, as if its own transport had received it from the peer."""
        self._raft._SyncObj__onMessageReceived(self._peers.get(peer) or _Peer(peer), message)
