"""A replica without event loop, socket or thread, so that the same code runs in production and in simulation.

The driver passes frames in (`deliver`) and calls `tick`. The core passes frames to `send` and answers to callbacks, but
only after everything that they depend on is on disk.

The difficulty is that Raft's messages are promises. A vote, an acknowledgement or an answer to a caller must still hold
after a power cut, yet one fdatasync for each would be far too slow. So `tick` has a fixed order: it handles all frames
and proposals in memory, flushes the journal once (group commit), and only then sends and calls back. The one exception
is a leader's new entries, which promise nothing about its own disk and are sent before the flush. Retrying a failed
flush was rejected: the kernel may have dropped the pages and would then report success, so the replica stops instead.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable
from random import Random

from depalma import __version__
from depalma.consensus import envelope, membership
from depalma.consensus.applier import Applier
from depalma.consensus.clock import Clock
from depalma.consensus.disk import Disk, disk_errors
from depalma.consensus.election import ElectionTiming
from depalma.consensus.engine import Engine
from depalma.consensus.errors import (
    ConsensusError,
    LogCommandTooLarge,
    NotLeader,
    OutcomeUnknown,
    Removed,
    SnapshotDamaged,
    SnapshotFailed,
)
from depalma.consensus.journal import Journal
from depalma.consensus.log import FIRST_INDEX
from depalma.consensus.membership import Members, Membership
from depalma.consensus.membership_changes import MembershipChanges
from depalma.consensus.messages import Append, BadMessage, MembersAnnounced, Message, decode, encode
from depalma.consensus.peer_discovery import PeerDiscovery
from depalma.consensus.reads import Reads
from depalma.consensus.settings import MIB, Callback, MemberList, ReplicaSettings, StateMachine
from depalma.consensus.snapshot import Snapshot, SnapshotStore, open_log, reconcile
from depalma.consensus.snapshot_format import Header
from depalma.consensus.snapshotter import SnapshotWriter, uncollected

logger = logging.getLogger(__name__)

#: at most this much of the log is kept behind a snapshot
KEEP_BYTES = 32 * MIB
#: while more than this is appended and not committed, new proposals wait in memory
UNCOMMITTED_BYTES = 32 * MIB
SNAPSHOT_RETRY_S = 30.0


class Core:
    """One replica. Not thread safe; call `open` before any other method but `close`.

    After an exception from `tick` the replica must stop. It has then acknowledged nothing that is not on disk;
    `fail_all` tells the waiting callers that the outcome is unknown.
    """

    engine_class = Engine
    journal_class = Journal
    reads_class = Reads

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        *,
        disk: Disk,
        clock: Clock,
        random: Random,
        send: Callable[[str, bytes], None],
        snapshots: SnapshotWriter,
    ) -> None:
        self._settings = settings
        self._machine = machine
        self._clock = clock
        self._random = random
        self._send_frame = send
        self._writer = snapshots
        self._disk = disk
        self._store = SnapshotStore(disk)
        #: the log on disk and its Raft; read-only for others
        self.journal = self.journal_class(
            disk, segment_bytes=settings.segment_bytes, reserve_bytes=settings.reserve_bytes
        )
        self.engine: Engine
        self.membership = Membership(self.journal.log, () if settings.joining else settings.members)
        self._membership_changes: MembershipChanges
        self._is_open = False
        self._was_member = False
        self._peer_discovery = PeerDiscovery(settings.id, settings.members, self.membership)
        #: peers that connected since the last tick
        self._new_peers: set[str] = set()
        self._applier = Applier(machine, clock)
        #: the `applied_index` that needs no call of `on_applied` any more
        self._announced_index = 0
        #: the term in which this replica leads with everything of earlier terms applied; None while it does not
        self.leads_term: int | None = None
        self.on_leadership: Callable[[bool, int], None] = lambda leads, term: None
        self.on_applied: Callable[[int], None] = lambda index: None
        #: called with the peers to connect to, whenever these change
        self.on_peers: Callable[[Members], None] = lambda members: None
        self._inbox: list[tuple[str, bytes]] = []
        self._outbox: list[tuple[str, Message]] = []
        self._queue: deque[tuple[bytes, Callback]] = deque()
        #: log index → size and callbacks of the commands to be answered, for entries that this leader appended
        self._pending: dict[int, tuple[int, list[Callback]]] = {}
        self._uncommitted_bytes = 0
        self._answers: list[tuple[Callback, object, BaseException | None]] = []
        self._leadership_changes: list[tuple[bool, int]] = []
        self._reads: Reads  #: callers of `barrier`
        self._confirmations: Reads  #: callers of `confirm_leadership`
        self._writing: Header | None = None  #: the header of the snapshot that is being written
        #: callbacks that wait for a snapshot, each with the log index that it must include
        self._snapshot_requests: list[tuple[int, Callback]] = []
        self._bytes_at_snapshot = 0
        self._retry_snapshot_at = float("-inf")

    def open(self) -> None:
        """Read snapshot and journal. Raises JournalDamaged, SnapshotDamaged, DiskFailed."""
        with disk_errors("opening", self._disk.path("")):
            # Files that an earlier process made may not be in the synced directory yet; sync it before reading them.
            self._disk.sync_dir()
        state = open_log(self._disk, self._store, self.journal)
        snapshot = self._store.newest
        if snapshot is not None and state is not None:
            self.restore(snapshot, state)
            self.reconcile(snapshot)
            self.membership.rebase(snapshot.member_list)
        self.engine = self.engine_class(
            me=self._settings.id,
            membership=self.membership,
            journal=self.journal,
            snapshots=self._store,
            clock=self._clock,
            timing=ElectionTiming(
                self._settings.election_s, self._settings.heartbeat_s, self._settings.fallback_s, self._random
            ),
            callbacks=self,
        )
        self._reads = self.reads_class(self.engine)
        self._confirmations = Reads(self.engine, wait_until_applied=False)
        self._announced_index = self.applied_index
        self._membership_changes = MembershipChanges(
            self._settings.id, self.engine, self.membership, self, self._settings.election_s[1]
        )
        self._is_open = True
        self.engine.start(snapshot)
        settled = self.membership.index <= self.engine.commit_index
        if not self.engine.is_member and settled and not self._settings.joining:
            raise Removed(self._settings.id)
        self._bytes_at_snapshot = self.journal.written_bytes

    def close(self) -> None:
        """Cancel the snapshot that is being written and close the files. Waiting callers are answered by `fail_all`."""
        self._writer.cancel()
        self._store.close()
        self.journal.close()

    # -- state ---------------------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.journal.term

    @property
    def leader_id(self) -> str | None:
        """The leader of this term, if one is known and reachable."""
        return self.engine.leader_id

    @property
    def applied_index(self) -> int:
        """Number of the last log command applied."""
        return self._applier.applied_index

    @property
    def is_paused(self) -> bool:
        """Whether applying is paused: within a long log command that the next tick continues, or by `Replica.held`."""
        return self._applier.is_within_command or self.engine.is_held

    @property
    def commit_index(self) -> int:
        """Number of the last log command known to be committed."""
        first, last = self.engine.applied + 1, self.engine.commit_index
        entries = (self.journal.log.entry(index)[0] for index in range(first, last + 1))
        return self._applier.end_of_last_entry + sum(len(envelope.unpack(entry)) for entry in entries)

    @property
    def is_quiet(self) -> bool:
        """Whether this replica leads, and a log command proposed now would be the next one to be applied."""
        return self.leads_term is not None and not self._queue and not self._pending and not self.engine.is_held

    @property
    def due_at(self) -> float:
        """When the driver has to tick if no event comes before; each tick may change it."""
        return self.engine.schedule.due_at

    # -- input from the driver -----------------------------------------------------------------------------------

    def connected(self, peer: str) -> None:
        """Note that a connection with the peer has opened; the next tick announces the member list to that peer."""
        self.engine.connected(peer)
        self._new_peers.add(peer)

    def disconnected(self, peer: str) -> None:
        """The connection is closed. Frames sent before may or may not have arrived."""
        self.engine.disconnected(peer)

    def deliver(self, peer: str, frame: bytes) -> None:
        """Queue a frame from an authenticated member for the next tick."""
        self._inbox.append((peer, frame))

    def propose(self, command: bytes, callback: Callback) -> None:
        """Replicate the log command; a later tick calls back, exactly once.

        Raises LogCommandTooLarge, and NotLeader if this replica does not lead.
        """
        if len(command) > self._settings.max_command_bytes:
            raise LogCommandTooLarge(len(command), self._settings.max_command_bytes)
        if not self.engine.leading:
            raise NotLeader(self.engine.leader_id)
        self._queue.append((command, callback))

    def barrier(self, callback: Callback) -> None:
        """Call back with `applied_index` once everything committed until now is applied here.

        Reading the state machine is then linearizable. Raises NotLeader if this replica does not lead.
        """
        if not self.engine.leading:
            raise NotLeader(self.engine.leader_id)
        self._reads.ask(callback)

    def confirm_leadership(self, callback: Callback) -> None:
        """Call back once a majority has confirmed that this replica still leads.

        Unlike `barrier`, this does not wait until the log commands of the replica's own term are applied. Raises
        NotLeader.
        """
        if not self.engine.leading:
            raise NotLeader(self.engine.leader_id)
        self._confirmations.ask(callback)

    @property
    def newest_snapshot(self) -> Snapshot | None:
        return self._store.newest

    def snapshot(self, callback: Callback) -> None:
        """Call back with a durable Snapshot of everything applied until now, or more.

        The error may be SnapshotFailed: it could not be written, and the replica continues.
        """
        last_begun = self.engine.applied + self._applier.is_within_entry
        self._snapshot_requests.append((last_begun, callback))

    def change_members(self, members: Members, command: bytes, callback: Callback) -> None:
        """Change the members by one; calls back with the log command's answer when the change is committed.

        A new member first gets the log; until it has caught up, `give_up_change` can end the change.
        Raises NotLeader, MembershipRefused.
        """
        self._membership_changes.change(members, command, callback, self._clock.monotonic())

    def give_up_change(self, error: BaseException) -> bool:
        """Abandon a membership change that is not in the log yet; returns False if there is none."""
        return self._membership_changes.give_up(error)

    def hand_over(self, target: str | None, callback: Callback) -> None:
        """Transfer leadership to a member (None: the one with the most complete log); calls back with its id.

        The error may be TransferFailed: then this replica still leads. Raises NotLeader, TransferFailed.
        """
        self._membership_changes.hand_over(target, callback, self._clock.monotonic())

    def tick(self) -> bool:
        """Process queued frames and timeouts, flush the journal, and then send and answer.

        The order matters: nothing may leave the replica before what it depends on is on disk. Returns True if another
        tick is due at once.
        """
        inbox, self._inbox = self._inbox, []
        for peer, frame in inbox:
            try:
                message = decode(frame)
            except BadMessage as error:
                logger.error("dropping a frame of %s that is no message: %s", peer, error)
                continue
            if isinstance(message, MembersAnnounced):
                self._peer_discovery.receive(message)
            else:
                self.engine.receive(peer, message)
        engine, due_at = self.engine, self.engine.schedule.due_at
        pending_reads = [reads for reads in (self._reads, self._confirmations) if reads.count]
        for reads in pending_reads:
            reads.start_round()
        engine.tick(busy=bool(self._writing or self._snapshot_requests) or self._membership_changes.defers_proposals)
        if self._new_peers or self._peer_discovery.has_news:
            self._announce_members()
        if self._outbox and self.may_send_before_flush():
            self._send_outbox()
        self.journal.flush()
        # Everything up to here is on disk; only now may it be sent and answered.
        if self._outbox:
            self._send_outbox()
        self._update_peers()
        for reads in pending_reads:
            self._answers.extend((callback, self.applied_index, None) for callback in reads.finished())
        if self.leads_term is None or self._leadership_changes:
            self._notify_leadership()
        if self._answers:
            self._run_callbacks()
        if self.applied_index != self._announced_index and not self.is_paused:
            self._announced_index = self.applied_index
            self.on_applied(self.applied_index)
        # Unless a caller waits for a snapshot, looking after snapshots once for each periodic tick is enough.
        if engine.schedule.due_at != due_at or self._snapshot_requests:
            self._maintain_snapshots()
        return engine.needs_tick or self._reads.can_start_round or self._confirmations.can_start_round

    def fail_all(self, reason: str) -> None:
        """Answer all waiting callers that the outcome is unknown, including answers that are ready but not on disk."""
        unknown = OutcomeUnknown(reason)
        self._answers = [(callback, None, error or unknown) for callback, _, error in self._answers]
        if self._is_open:
            self._membership_changes.close(reason)
            self._answers += [(callback, None, unknown) for callback in self._give_up_reads()]
        self._fail_pending(reason)
        for _, callback in (*self._queue, *self._snapshot_requests):
            self._answers.append((callback, None, unknown))
        self._queue.clear()
        self._snapshot_requests = []
        self._run_callbacks()

    # -- EngineCallbacks -----------------------------------------------------------------------------------------

    def send(self, peer: str, message: Message) -> None:
        """Queue the engine's message for a peer; `tick` sends it once what it depends on is on disk."""
        self._outbox.append((peer, message))

    def append_proposals(self) -> None:
        """Group commit: put the log commands proposed since the last tick into as few entries as the limits allow.

        The engine has already decided this tick's commitment, so a new entry is on disk before it counts, even where
        this replica alone is the majority.
        """
        changes = self._membership_changes
        changes.tick(self._clock.monotonic())
        while self._queue and self._uncommitted_bytes < UNCOMMITTED_BYTES and not changes.defers_proposals:
            commands, callbacks = self._next_group()
            self._append(envelope.pack(commands), commands, callbacks)

    def _append(self, entry: bytes, commands: list[bytes], callbacks: list[Callback]) -> int:
        """Append an entry, and keep the callbacks of its log commands until it is applied.

        Returns the entry's index.
        """
        index = self.engine.append(entry)
        size = sum(map(len, commands))
        self._pending[index] = (size, callbacks)
        self._uncommitted_bytes += size
        return index

    def _next_group(self) -> tuple[list[bytes], list[Callback]]:
        """Take from the queue as many proposals as fit into one entry, and at least one."""
        commands: list[bytes] = []
        callbacks: list[Callback] = []
        size = 0
        while self._queue and len(commands) < self._settings.group_commands:
            size += len(self._queue[0][0])
            if commands and size > self._settings.group_bytes:
                break
            command, callback = self._queue.popleft()
            commands.append(command)
            callbacks.append(callback)
        return commands, callbacks

    def apply_entry(self, index: int, entry: bytes) -> bool:
        """Apply a slice of a committed entry, and queue the answers for callers that have proposed it here.

        Returns False if the entry has paused and has to be passed again.
        """
        answers = self._applier.apply_slice(entry)
        is_done = not self._applier.is_within_entry
        if index in self._pending:
            size, callbacks = self._pending[index]
            self._answers += [(callback, answer, None) for callback, answer in zip(callbacks, answers, strict=False)]
            del callbacks[: len(answers)]
            if is_done:
                del self._pending[index]
                self._uncommitted_bytes -= size
        return is_done

    def restore(self, snapshot: Snapshot, state: Iterable[bytes]) -> None:
        """Replace the state by that of a snapshot, and abandon the snapshot that is being written.

        Raises SnapshotDamaged.
        """
        try:
            with uncollected():
                self._machine.restore(state)
        except ConsensusError:
            raise
        except Exception as error:
            raise SnapshotDamaged(
                self._disk.path(snapshot.name), f"restoring it raised {type(error).__name__}: {error}"
            ) from error
        self._applier = Applier(self._machine, self._clock, snapshot.sequence)  # drops an entry that has paused
        self._writer.cancel()
        self._writing = None

    def role_changed(self, leading: bool) -> None:
        """When leadership is lost, fail all waiting proposals and reads.

        An appended log command may still be committed by the next leader, so its caller gets OutcomeUnknown. One that
        was only queued gets NotLeader.
        """
        if leading:
            return
        if self.leads_term is not None:
            self._leadership_changes.append((False, self.leads_term))
            self.leads_term = None
        self._membership_changes.leadership_lost()
        leader = self.engine.leader_id
        self._fail_pending("leadership was lost before the command was committed")
        for _, callback in self._queue:
            self._answers.append((callback, None, NotLeader(leader)))
        self._queue.clear()
        self._answers += [(callback, None, NotLeader(leader)) for callback in self._give_up_reads()]

    # -- MembershipCallbacks -------------------------------------------------------------------------------------

    def append_membership(self, member_list: MemberList, command: bytes, callback: Callback) -> int:
        """Append an entry with a new member list and its log command; returns the entry's index."""
        return self._append(membership.pack(member_list, [command]), [command], [callback])

    def answer(self, callback: Callback, value: object, error: BaseException | None) -> None:
        """Queue a caller's answer; `tick` calls back after the journal is flushed."""
        self._answers.append((callback, value, error))

    # -- steps of a tick -----------------------------------------------------------------------------------------

    def reconcile(self, snapshot: Snapshot) -> None:
        """Make the journal continue after the snapshot that was found at the start; tests override it."""
        reconcile(self.journal, snapshot)

    def may_send_before_flush(self) -> bool:
        """Whether the outbox holds only a leader's new log commands, and so may be sent before the journal is flushed.

        Leader and followers then write to their disks in parallel (Raft thesis, 10.2.1). That is safe because the
        leader counts its own copy only in a later tick, and there is no later tick unless the flush succeeds.
        """
        for _, message in self._outbox:
            if type(message) is not Append:
                return False
        return self.journal.only_commands_pending

    def _update_peers(self) -> None:
        """Report the peers to connect to. Raises Removed if the cluster has removed this replica."""
        changes = self._membership_changes
        if self._peer_discovery.is_current(changes.version):
            return
        peers = self._peer_discovery.changed(self.engine.commit_index, changes.learners, changes.version)
        if peers is None:
            return
        self.on_peers(peers)
        if self.engine.is_member:
            self._was_member = True
        elif self._was_member and self.membership.index <= self.engine.commit_index:
            raise Removed(self._settings.id)

    def _announce_members(self) -> None:
        """Queue the committed member list for new peers, or for all if it has changed.

        A replica that was away learns from it which new members' connections to accept.
        """
        new, self._new_peers = self._new_peers, set()
        self._outbox += self._peer_discovery.announcements(self.term, self.engine.connected_peers, new)

    def _send_outbox(self) -> None:
        outbox, self._outbox = self._outbox, []
        for peer, message in outbox:
            self._send_frame(peer, encode(message))

    def _notify_leadership(self) -> None:
        """Tell the listener of changes of leadership.

        A new leader is announced only once it has applied all earlier terms.
        """
        if self.leads_term is None and self.engine.established and not self.is_paused:
            self.leads_term = self.engine.term
            self._leadership_changes.append((True, self.leads_term))
        changes, self._leadership_changes = self._leadership_changes, []
        for leads, term in changes:
            self.on_leadership(leads, term)

    def _run_callbacks(self) -> None:
        answers, self._answers = self._answers, []
        for callback, answer, error in answers:
            callback(answer, error)

    def _give_up_reads(self) -> list[Callback]:
        """Remove the pending barriers and confirmations of leadership; returns their callbacks, to be failed."""
        return self._reads.give_up() + self._confirmations.give_up()

    def _fail_pending(self, reason: str) -> None:
        """Queue OutcomeUnknown for the callers whose log commands are in the log but not applied yet."""
        for _, callbacks in self._pending.values():
            self._answers.extend((callback, None, OutcomeUnknown(reason)) for callback in callbacks)
        self._pending = {}
        self._uncommitted_bytes = 0

    # -- snapshots -----------------------------------------------------------------------------------------------

    def _maintain_snapshots(self) -> None:
        """Finish the snapshot being written, or begin one if it is due; then answer the waiting callers."""
        if self._writing is not None:
            self._finish_snapshot(self._writing)
        elif self._snapshot_due():
            index = self.engine.applied
            term = self.journal.log.term_at(index)
            member_list = self.membership.recorded_at(index)
            self._writing = Header(index, term, self.applied_index, self._settings.cluster, __version__, member_list)
            self._bytes_at_snapshot = self.journal.written_bytes
            self._writer.begin(self._store, self._writing, self._machine.snapshot)
        if self._snapshot_requests:
            self._answer_snapshot_requests()

    def _snapshot_due(self) -> bool:
        """Whether to begin a snapshot: a caller has asked for one, or the log has grown enough since the last."""
        newest = self._store.newest
        entries = self.engine.applied - (newest.index if newest else FIRST_INDEX)
        # A snapshot holds whole entries, and must not see the state while a computation is using it.
        if not entries or self._applier.is_within_entry or self.engine.is_held:
            return False
        if self._snapshot_requests:
            return True
        # A new snapshot would make the transfer of the current one to a follower start again.
        if self.engine.transferring or self._clock.monotonic() < self._retry_snapshot_at:
            return False
        written = self.journal.written_bytes - self._bytes_at_snapshot
        return entries >= self._settings.snapshot_every_entries or written >= self._settings.snapshot_every_bytes

    def _finish_snapshot(self, writing: Header) -> None:
        """If the writer is done, publish the snapshot and compact the journal. After a failure, schedule a retry."""
        written = self._writer.poll()
        if written is None:
            return
        self._writing = None
        if not written:
            self._retry_snapshot_at = self._clock.monotonic() + SNAPSHOT_RETRY_S
            failed = SnapshotFailed(self._disk.path(""))
            self._answers.extend((callback, None, failed) for _, callback in self._snapshot_requests)
            self._snapshot_requests = []
            return
        snapshot = self._store.publish(writing)
        if snapshot is not None:
            self.membership.rebase(snapshot.member_list)
            self.journal.compact(self.journal.log.keep_behind(snapshot.index, self._settings.keep_entries, KEEP_BYTES))

    def _answer_snapshot_requests(self) -> None:
        """Answer the callers whose log index the newest snapshot includes; the others keep waiting."""
        newest = self._store.newest
        reached = newest.index if newest else FIRST_INDEX
        requests, self._snapshot_requests = self._snapshot_requests, []
        for index, callback in requests:
            if newest and index <= reached:
                self._answers.append((callback, newest, None))
            else:
                self._snapshot_requests.append((index, callback))
