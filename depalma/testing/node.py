"""One node of a simulated cluster, which keeps its disk and its clock when its replica is restarted."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from depalma.consensus.core import Core
from depalma.consensus.errors import JournalDamaged, OutcomeUnknown, Removed, SnapshotDamaged
from depalma.consensus.pacing import SLACK_S
from depalma.consensus.settings import Callback, StateMachine
from depalma.testing.clock import SkewedClock
from depalma.testing.disk import PowerCut, SimDisk

if TYPE_CHECKING:
    from depalma.testing.cluster import SimCluster


#: a tick follows this long after an event, and handles all events until then
REACTION_S = 0.0003


class SimNode[MachineT: StateMachine]:
    """Runs a replica, which can be killed, frozen and restarted."""

    def __init__(self, cluster: SimCluster[MachineT], name: str, disk: SimDisk, clock: SkewedClock) -> None:
        self.name = name
        self.disk = disk
        self.clock = clock
        self.core: Core | None = None
        self.machine: MachineT | None = None
        #: grows with each start and stop, so that actions planned for an earlier run are ignored
        self.generation = 0
        #: the exception that stopped the replica
        self.stopped_by: BaseException | None = None
        #: the cluster has removed this replica, so its operator restarts it to join again
        self.removed = False
        #: as after SIGSTOP, or during a suspend
        self.frozen = False
        self._cluster = cluster
        self._tick_planned = False
        self._timer_at: float | None = None
        #: the events that arrived while it was frozen, by source
        self._missed: dict[str, list[Callable[[], object]]] = {}
        #: number of requests; each is a source of its own, since clients do not wait for each other
        self._asks = 0
        #: callbacks of requests that arrived while it was frozen
        self._unanswered: list[Callback] = []

    @property
    def up(self) -> bool:
        """Whether the replica runs or is frozen."""
        return self.core is not None

    @property
    def found_damage(self) -> bool:
        """Whether the replica stopped because of damaged files, so that a restart is useless."""
        return isinstance(self.stopped_by, (JournalDamaged, SnapshotDamaged))

    def start(self) -> None:
        """Start a new replica on the node's disk, and connect it to the network unless it fails to open its files."""
        self.generation += 1
        self.machine = self._cluster.make_machine()
        self._tick_planned = False
        self.stopped_by = None
        core = self._cluster.make_core(self, self.machine)
        generation = self.generation
        core.on_leadership = lambda leads, term: self._cluster.note_leadership(self.name, leads, term)
        core.on_applied = lambda index: self._cluster.note_applied(self.name, index)
        core.on_peers = lambda peers: self._cluster.network.let_in(self.name, [peer.id for peer in peers])
        self.core = core
        self.attempt(core.open)
        if self.core is None:
            return
        self._cluster.note_start(self)
        self._cluster.network.start(
            self.name,
            on_frame=lambda peer, frame: self._run_or_hold(peer, lambda: self._on_frame(peer, frame)),
            on_connected=partial(self._on_connection, core.connected),
            on_disconnected=partial(self._on_connection, core.disconnected),
        )
        self._on_timer(generation, self._timer_at)

    def stop(self) -> Core | None:
        """Stop the replica at once, and return its core.

        Requests that waited while it was frozen get OutcomeUnknown.
        """
        core, self.core = self.core, None
        self.generation += 1
        self.frozen = False
        self._missed.clear()
        unheard, self._unanswered = self._unanswered, []
        for callback in unheard:
            callback(None, OutcomeUnknown("crashed"))
        return core

    def freeze(self) -> None:
        """Stop ticking; incoming events wait until `thaw`."""
        self.frozen = True

    def thaw(self) -> None:
        """Continue, and process the waiting events one by one, in order only for each source."""
        self.frozen = False
        self._unanswered = []
        self.plan_tick()
        self._process_missed(self.generation)

    def ask(self, action: Callable[[Core], None], callback: Callback) -> None:
        """Pass a request to the replica once it runs. If it is killed first, the callback gets OutcomeUnknown."""
        if self.frozen:
            self._unanswered.append(callback)
        self._asks += 1
        self._run_or_hold(f"client {self._asks}", lambda: self._take(action))

    def attempt(self, action: Callable[[], object]) -> None:
        """Run an action of the replica, and crash the node if the action raises an exception."""
        if self.core is None:
            return
        try:
            action()
        except PowerCut as cut:
            self._cluster.crash(self.name, power=cut.power)
        except Exception as error:  # like Replica, which any exception stops
            self.stopped_by = error
            self.removed = self.removed or isinstance(error, Removed)
            self._cluster.note_stop(self.name, error)
            self._cluster.crash(self.name, power=False)

    def send(self, peer: str, frame: bytes) -> None:
        """Send a frame over the simulated network, after the cluster's check that the journal was flushed in time."""
        self._cluster.check_sent(self, frame)
        self._cluster.on_send(self.name, peer, frame)
        self._cluster.network.send(self.name, peer, frame)

    def plan_tick(self) -> None:
        """Plan a tick soon, unless one is planned."""
        if self._tick_planned or self.core is None:
            return
        self._tick_planned = True
        generation = self.generation
        self._cluster.timeline.after(REACTION_S, lambda: self._tick(generation))

    def _run_or_hold(self, source: str, event: Callable[[], object]) -> None:
        """Run an event now, or queue it if the node is frozen or earlier events of the same source still wait."""
        if self.frozen or source in self._missed:
            self._missed.setdefault(source, []).append(event)
        else:
            event()

    def _process_missed(self, generation: int) -> None:
        """Process one waiting event of a random source, then soon the next."""
        if self.frozen or generation != self.generation or not self._missed:
            return
        source = self._cluster.random.choice(sorted(self._missed))
        waiting = self._missed[source]
        event = waiting.pop(0)
        if not waiting:
            del self._missed[source]
        event()
        self._cluster.timeline.after(
            self._cluster.random.uniform(0.0, REACTION_S), lambda: self._process_missed(generation)
        )

    def _take(self, action: Callable[[Core], None]) -> None:
        """Run an action on the replica if it is up, and plan a tick to process the effects."""
        if self.core is not None:
            action(self.core)
            self.plan_tick()

    def _on_connection(self, tell: Callable[[str], None], peer: str) -> None:
        """Tell the replica that a peer has connected or disconnected, in order with that peer's frames."""
        self._run_or_hold(peer, lambda: self._take(lambda _: self.attempt(partial(tell, peer))))

    def _on_frame(self, peer: str, frame: bytes) -> None:
        """Pass a peer's frame to the replica if it is up, and plan a tick to process it."""
        if self.core is not None:
            self.core.deliver(peer, frame)
            self.plan_tick()

    def _on_timer(self, generation: int, due_at: float | None) -> None:
        """Tick when the replica's timer fires, unless a restart or a newer deadline has made this timer stale."""
        if generation == self.generation and due_at == self._timer_at:
            self._timer_at = None
            self._tick(generation)

    def _tick(self, generation: int) -> None:
        """Run one tick of the replica, check its invariants, and set the timer for its next deadline."""
        if generation != self.generation or self.core is None:
            return
        self._tick_planned = False
        if self.frozen:
            return
        core = self.core
        self.attempt(lambda: self.plan_tick() if core.tick() else None)
        if self.core is not None:
            self._cluster.check_node(self)
            if (due_at := core.due_at) != self._timer_at:
                self._timer_at = due_at
                wait_s = max(0.0, due_at - self.clock.monotonic()) + SLACK_S
                self._cluster.timeline.after(wait_s, lambda: self._on_timer(generation, due_at))
