"""A replica on an asyncio event loop: drives the core, by a timer and when data arrives, and its connections."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

from depalma.common.security.certificates import CertificateFiles
from depalma.consensus.clock import SystemClock
from depalma.consensus.core import Core
from depalma.consensus.credentials import CredentialStore
from depalma.consensus.deadlines import Deadlines
from depalma.consensus.disk import FileDisk, disk_errors
from depalma.consensus.errors import (
    MembershipRefused,
    NotLeader,
    OperatorError,
    OutcomeUnknown,
    ReplicaStopped,
    TransferFailed,
)
from depalma.consensus.identity import ReplicaIdentity, claim
from depalma.consensus.membership import Members
from depalma.consensus.pacing import SLACK_S
from depalma.consensus.settings import Callback, ReplicaSettings, StateMachine
from depalma.consensus.snapshot import Snapshot
from depalma.consensus.snapshotter import ForkedSnapshots
from depalma.consensus.transport import PeerConnections

logger = logging.getLogger(__name__)

#: the time that callers still get when a long command has kept them waiting
_AFTER_LONG_COMMAND_S = 2.0


class Replica:
    """One member of the cluster. All members apply the same log commands to their `machine` in the same order.

    Use it on one running event loop. `on_fatal` is called once, on the loop, with the reason, if the replica has to
    stop (failed disk, damaged file, broken invariant, exception from a listener). It has then acknowledged nothing that
    it could not store, and the process should end.
    """

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        *,
        certificates: CertificateFiles,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._settings = settings
        self._on_fatal = on_fatal
        self._disk = FileDisk(settings.directory)
        self._credential_store = CredentialStore(certificates, settings.id)
        self._connections = PeerConnections(
            settings,
            self._credential_store,
            on_frames=self._receive,
            on_connected=self._connected,
            on_disconnected=self._disconnected,
        )
        self._machine = machine
        self._clock = SystemClock()
        self._core = self._make_core(settings)
        self._leadership_listeners: list[Callable[[bool, int], None]] = []
        self._applied_listeners: list[Callable[[int], None]] = []
        self._loop: asyncio.AbstractEventLoop
        self._deadlines: Deadlines
        self._running = False
        self._tick_is_due = self._is_ticking = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: float | None = None

    async def start(self) -> None:
        """Open the directory, restore the state and listen. Returns without waiting for a leader.

        Raises ConfigError for certificates that cannot be used, DirectoryInUse, WrongDirectory, DiskFailed,
        JournalDamaged, SnapshotDamaged, Removed, or OSError if the port is taken.
        """
        self._loop = asyncio.get_running_loop()
        self._deadlines = Deadlines(self._loop)
        self._credential_store.load()
        with disk_errors("opening", str(self._settings.directory)):
            self._disk.open()
        try:
            with disk_errors("opening", str(self._settings.directory)):
                wanted = ReplicaIdentity(self._settings.id, self._settings.cluster, self._settings.joining)
                if claim(self._disk, wanted).joining:
                    self._core = self._make_core(replace(self._settings, joining=True))
            self._core.open()
            self._running = True
            await self._connections.start()
        except BaseException:
            self._running = True  # so that _shut closes what was opened
            self._shut("the replica could not start")
            raise
        self._wake()

    async def stop(self) -> None:
        """Transfer leadership if this replica leads, then close everything. Calling it twice is harmless.

        Callers that still wait get OutcomeUnknown.
        """
        if self.is_leader:
            try:
                logger.info("%s hands over to %s", self._settings.id, await self.hand_over())
            except (TransferFailed, NotLeader, OutcomeUnknown) as error:
                logger.info("%s does not hand over: %s", self._settings.id, error)
        self._shut("the replica was stopped")
        await self._connections.wait_closed()

    async def propose(
        self,
        command: bytes,
        *,
        timeout_s: float = 10.0,
        followed_by: Sequence[tuple[bytes, Callback]] = (),
        at_once: bool = False,
    ) -> object:
        """Replicate the log command; returns the state machine's answer once a majority has the command on disk.

        `followed_by`: small commands that come right after it in the log. Their callbacks are called within a tick,
        also if this call is cancelled or times out.
        `at_once`: if the log is quiet, do not wait for the other proposals of this turn of the event loop.

        Raises NotLeader if it was not appended, OutcomeUnknown if leadership was lost or `timeout_s` has passed,
        LogCommandTooLarge, ReplicaStopped.
        """

        def ask(callback: Callback) -> None:
            self._core.propose(command, callback)
            for proposal in followed_by:
                self._core.propose(*proposal)

        return await self._ask(ask, timeout_s, at_once=at_once and self._core.is_quiet)

    @property
    def is_quiet(self) -> bool:
        """Whether this replica leads, and a log command proposed now would be the next one to be applied."""
        return self._core.is_quiet

    async def barrier(self, *, timeout_s: float = 10.0) -> int:
        """Return the applied index once reading the local state is linearizable.

        Concurrent calls share one round of messages. Raises NotLeader, OutcomeUnknown, ReplicaStopped.
        """
        index = await self._ask(self._core.barrier, timeout_s)
        assert isinstance(index, int)
        return index

    async def confirm_leadership(self, *, timeout_s: float = 10.0) -> None:
        """Return once a majority has confirmed that this replica still leads.

        Unlike `barrier`, this does not wait until the log commands of the replica's own term are applied. Raises
        NotLeader, OutcomeUnknown, ReplicaStopped.
        """
        await self._ask(self._core.confirm_leadership, timeout_s)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Apply nothing and take no snapshot during the block; heartbeats and replication go on. Do not nest it."""
        self._core.engine.is_held = True
        try:
            yield
        finally:
            self._core.engine.is_held = False
            self._core.engine.needs_tick = True
            self._wake()

    @property
    def members(self) -> Members:
        """The members by the newest list in the local log; the last change may not be committed yet."""
        return self._core.membership.current.members

    @property
    def members_recorded(self) -> bool:
        """Whether the member list comes from the log, and not only from the settings."""
        return self._core.membership.current.number > 0

    async def change_members(self, members: Members, command: bytes, *, timeout_s: float = 30.0) -> object:
        """Add or remove one member; returns the state machine's answer to the log command.

        A new member must catch up within `timeout_s`, or nothing is changed.
        Raises MembershipRefused, NotLeader, OutcomeUnknown, ReplicaStopped.
        """
        joining = {member.id for member in members} - {member.id for member in self.members}
        slow = ", ".join(sorted(joining)) or "the majority"
        late = MembershipRefused("not_ready", f"{slow} did not catch up within {timeout_s:.3g} s; nothing was changed")
        timer = self._loop.call_later(timeout_s, self._core.give_up_change, late)
        try:
            return await self._ask(
                lambda callback: self._core.change_members(members, command, callback), timeout_s + 10.0
            )
        except asyncio.CancelledError:
            self._core.give_up_change(late)
            raise
        finally:
            timer.cancel()

    async def hand_over(self, target: str | None = None, *, timeout_s: float = 5.0) -> str:
        """Transfer leadership to a member (None: the one with the most complete log); returns its id.

        Raises TransferFailed (this replica still leads), NotLeader, OutcomeUnknown, ReplicaStopped.
        """
        chosen = await self._ask(lambda callback: self._core.hand_over(target, callback), timeout_s)
        assert isinstance(chosen, str)
        return chosen

    async def snapshot(self, *, timeout_s: float = 600.0) -> Path:
        """Return the file of a durable snapshot of everything applied here until now, or more.

        Open it at once: the next snapshot replaces it. Raises SnapshotFailed, OutcomeUnknown, ReplicaStopped.
        """
        snapshot = await self._ask(self._core.snapshot, timeout_s)
        assert isinstance(snapshot, Snapshot)
        return Path(self._disk.path(snapshot.name))

    @property
    def is_leader(self) -> bool:
        """Whether this replica leads and has applied everything of earlier terms. A newer leader may exist already."""
        return self._running and self._core.leads_term is not None

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def leader_id(self) -> str | None:
        """The leader's id, if one is known and connected."""
        return self._core.leader_id if self._running else None

    @property
    def commit_index(self) -> int:
        """Number of the last log command that this replica knows to be committed."""
        return self._core.commit_index if self._running else self._core.applied_index

    @property
    def has_joined(self) -> bool:
        """Whether this replica may vote: it has caught up with the log since it began on an empty directory."""
        return self._core.journal.joined

    @property
    def applied_index(self) -> int:
        """Number of the last log command that this replica has applied."""
        return self._core.applied_index

    @property
    def newest_snapshot(self) -> tuple[int, int] | None:
        """Number of the last log command in the newest snapshot, and its size in bytes."""
        snapshot = self._core.newest_snapshot
        return None if snapshot is None else (snapshot.sequence, snapshot.size_bytes)

    def add_leadership_listener(self, f: Callable[[bool, int], None]) -> None:
        """Call `f(is_leader, term)` on the loop whenever `is_leader` changes."""
        self._leadership_listeners.append(f)

    def add_applied_listener(self, f: Callable[[int], None]) -> None:
        """Call `f(applied_index)` on the loop after each tick that applied something."""
        self._applied_listeners.append(f)

    def contacts(self) -> dict[str, float]:
        """Seconds since each other member was last heard."""
        return self._connections.contacts()

    def refused_connections(self) -> dict[str, int]:
        """The number of connections refused since the start, by reason (tls.Reason)."""
        return {str(reason): count for reason, count in self._connections.refused.items()}

    def certificate_seconds_left(self) -> float:
        """Seconds until this replica's certificate expires; negative afterwards."""
        return self._credential_store.seconds_left()

    def _make_core(self, settings: ReplicaSettings) -> Core:
        core = Core(
            settings,
            self._machine,
            disk=self._disk,
            clock=self._clock,
            random=Random(),
            send=self._connections.send,
            snapshots=ForkedSnapshots(),
        )
        core.on_leadership = self._tell_leadership
        core.on_applied = self._tell_applied
        core.on_peers = self._connections.set_members
        return core

    async def _ask(self, ask: Callable[[Callback], None], timeout_s: float, *, at_once: bool = False) -> object:
        """Call a callback-style method of the core, have it tick, and await the answer.

        `at_once` ticks without waiting for the other requests of this turn of the event loop. Raises OutcomeUnknown
        after the timeout, ReplicaStopped, and the error that the core answers.
        """
        if not self._running:
            raise ReplicaStopped("the replica is not running")
        future: asyncio.Future[object] = self._loop.create_future()

        def answer(value: object, error: BaseException | None) -> None:
            if future.done():
                return
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)

        ask(answer)
        if at_once:
            self._tick_now()
        else:
            self._wake()
        self._deadlines.add(future, timeout_s)
        try:
            return await future
        finally:
            del self._deadlines.waiting[future]

    def _receive(self, peer: str, frames: list[bytes]) -> None:
        """Hand the frames that have arrived from a peer to the core, and tick at once to process them."""
        for frame in frames:
            self._core.deliver(peer, frame)
        # Waiting for other connections would save no sync: entries come from the leader alone, and replies are not
        # written to disk.
        self._tick_now()

    def _connected(self, peer: str) -> None:
        self._core.connected(peer)
        self._wake()

    def _disconnected(self, peer: str) -> None:
        self._core.disconnected(peer)
        self._wake()

    def _wake(self) -> None:
        """Schedule a tick after all that is ready to run now, so that one sync serves all of it."""
        if not self._tick_is_due and self._running:
            self._tick_is_due = True
            self._loop.call_soon(self._tick)

    def _tick_now(self) -> None:
        """Tick without a turn of the event loop, unless a tick is due or runs."""
        if self._is_ticking or self._tick_is_due:
            self._wake()
        else:
            self._tick()

    def _on_timer(self) -> None:
        """Run the periodic tick. The timer is marked as spent, so that `_tick` sets a new one."""
        self._timer_at = None
        self._tick_now()

    def _tick(self) -> None:
        """Tick the core, and set the timer for the next periodic tick. Any exception stops the replica for good."""
        self._tick_is_due = False
        if not self._running:
            return
        self._is_ticking = True
        try:
            more = self._core.tick()
        except Exception as error:
            traceback = None if isinstance(error, OperatorError) else error
            logger.critical("replica %s stops: %s", self._settings.id, error, exc_info=traceback)
            self._shut(f"the replica stopped: {error}")
            self._on_fatal(error)
            return
        self._is_ticking = False
        if self._core.is_paused:
            # Callers are waiting for a long command here, not for a lost majority. A timeout would only make them
            # retry, so it is postponed.
            self._deadlines.postpone(_AFTER_LONG_COMMAND_S)
        if more:
            self._wake()
        if (due_at := self._core.due_at) != self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = due_at
            self._timer = self._loop.call_later(due_at - self._clock.monotonic() + SLACK_S, self._on_timer)

    def _shut(self, reason: str) -> None:
        """Close timers, connections and files, and fail waiting callers with OutcomeUnknown. It is idempotent."""
        was_running, self._running = self._running, False
        if self._timer is not None:
            self._timer.cancel()
        self._deadlines.close()
        self._connections.close()
        if was_running:
            self._core.fail_all(reason)
            self._core.close()
        self._disk.close()

    def _tell_leadership(self, leads: bool, term: int) -> None:
        logger.info("%s %s in term %d", self._settings.id, "leads" if leads else "no longer leads", term)
        for listener in self._leadership_listeners:
            listener(leads, term)

    def _tell_applied(self, index: int) -> None:
        for listener in self._applied_listeners:
            listener(index)
