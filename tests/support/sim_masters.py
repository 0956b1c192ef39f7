"""Runs the product's leader services (`leader/`) in simulated masters: on a simulated event loop, with the replica and
the state machine of the same simulated process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast

from aiohttp import web

from depalma.common.config import ClusterConfig, HostConfig, MasterConfig, Secrets, Settings
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.consensus.settings import Callback
from depalma.errors import Rejected
from depalma.master.leader.leader_services import LeaderServices
from depalma.master.leader.rates import Rates
from depalma.master.state import commands as c
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.steps import Steps, at_once
from depalma.model import AttemptRef
from depalma.model.machines.lease import DRIFT
from depalma.testing.clock import ManualClock, SkewedClock
from depalma.testing.cluster import Answer, SimCluster
from depalma.testing.node import SimNode
from tests.support.sim_checkpoints import SimBlobs
from tests.support.sim_loop import SimLoop
from tests.support.sim_wire import ServerSocket

SLOTS = 2
#: the shortest times that allow for clocks that are wrong by 5 %, and agents that read them ten times a second
SETTINGS = Settings(lease_s=1.0, lease_margin=0.3, heartbeat_s=0.2, survive_share=2.0, survive_max_s=3.0)
#: the rates of the slowest and the fastest allowed clock
SLOW, FAST = 1 - DRIFT, 1 + DRIFT
#: the default timeout of Replica.propose
_ANSWER_S = 10.0


def drifting(base: ManualClock, random: Random, rates: tuple[float, ...]) -> SkewedClock:
    """A clock that runs even during a suspend (CLOCK_BOOTTIME), at one of these rates."""
    rate = random.choice(rates)
    return SkewedClock(base, rate=rate, offset_s=random.uniform(1.0, 1e5))


class SimArchive:
    """Pretends to archive everything, since simulated masters have no files."""

    async def keep_on_majority(self, jobs: Sequence[int]) -> set[int]:
        """See ArchiveOfJobs."""
        return set(jobs)


class SimMaster:
    """One run of a master process, as the leader's services see it (`leader.context.LeaderContext`)."""

    def __init__(self, masters: SimMasters, node: SimNode[ClusterStateMachine]) -> None:
        self.master_id = node.name
        self.config: ClusterConfig = masters.config
        self.secrets = Secrets(token="", agent_token="simulated", raft_secret=b"", folder=Path("/simulated"))
        self.clock: Callable[[], float] = masters.clocks[node.name].monotonic
        self.wall = node.clock.time
        self.spent: Callable[[], float] = lambda: 0.0  # planning takes no simulated time
        self.rates = Rates(self.clock)
        self.archive = SimArchive()
        self.blobs = cast(Any, SimBlobs())  # all arguments are small enough for the log
        self.node = node
        self.generation = node.generation
        self._cluster = masters.cluster
        self._masters = masters
        # The abstract methods that SimLoop lacks need files, sockets or processes.
        self.loop = SimLoop(masters.cluster.timeline, alive=lambda: self.alive, frozen=lambda: node.frozen)  # type: ignore[abstract]
        self.leader_services = masters.make_services(self)

    @property
    def alive(self) -> bool:
        """Whether this process still runs."""
        return self.node.generation == self.generation and self.node.core is not None

    @property
    def accepts(self) -> bool:
        """Whether it would accept an agent's connection now."""
        return self.alive and not self.node.frozen and self.leading

    @property
    def state(self) -> ClusterState:
        """See LeaderContext."""
        assert self.node.machine is not None
        return self.node.machine.state

    @property
    def term(self) -> int:
        """See LeaderContext."""
        return self.node.core.term if self.node.core is not None else 0

    @property
    def leading(self) -> bool:
        """See LeaderContext."""
        return self.node.core is not None and self.node.core.leads_term is not None

    async def record_masters(self) -> None:
        """See LeaderContext; the members of these clusters do not change."""

    async def execute(self, command: c.AnyLogCommand) -> c.Applied:
        """See LeaderContext."""
        outcome = await self._answer(self.propose(command))
        if isinstance(outcome, c.LogCommandRejected):
            raise Rejected(outcome.message, code=outcome.code)
        assert isinstance(outcome, c.Applied)
        if isinstance(command, c.FinishTasks) and isinstance(outcome.value, c.FinishOutcome):
            self._masters.on_recorded(outcome.value.recorded)
        if isinstance(command, c.HostLost):
            self._masters.on_lost(command.host, command.incarnation)
        if isinstance(command, c.CommitCheckpoint):
            self._masters.on_committed(command.attempt, command.checkpoint.digest)
        if isinstance(command, c.LoseAttempts):
            self._masters.on_attempts_lost(command.incarnation, command.tasks)
        return outcome

    def propose(self, command: c.AnyLogCommand) -> Answer:
        """Does what Master does with a command: first assignments follow it in the log."""
        assignments = self.leader_services.first_assignments(command) if self.is_quiet else []
        answer = self._cluster.propose(self.master_id, c.encode(command))
        for each in assignments:
            assigned = self._cluster.propose(self.master_id, c.encode(each))
            send = partial(self.leader_services.send_first_assignment, each)
            assigned.listen(partial(self._call_back, send, assigned))
        return answer

    @property
    def is_quiet(self) -> bool:
        """See Replica."""
        return self.node.core is not None and self.node.core.is_quiet

    def _call_back(self, callback: Callback, answer: Answer) -> None:
        self.loop.call_soon(callback, answer.value, answer.error)

    async def confirm_leadership(self) -> None:
        """See LeaderContext; no command pauses here."""
        await self.barrier()

    async def compute(self, work: Steps[Any]) -> Any:
        """See LeaderContext."""
        return at_once(work)

    async def barrier(self) -> None:
        """See LeaderContext."""
        if not self.leading:
            raise NotLeader(None)
        await self._answer(self._cluster.read(self.master_id, lambda machine: None))

    async def _answer(self, answer: Answer) -> object:
        done: asyncio.Future[None] = self.loop.create_future()

        def here() -> None:
            if not done.done():
                done.set_result(None)

        def time_out() -> None:
            if not done.done():
                done.set_exception(OutcomeUnknown("no answer"))

        def listen() -> None:
            self.loop.call_soon(here)

        answer.listen(listen)
        timer = self.loop.call_later(_ANSWER_S, time_out)
        try:
            await done
        finally:
            timer.cancel()
        if answer.error is not None:
            raise answer.error
        return answer.value

    # ------------------------------------------------------------ events

    def leads(self, leads: bool) -> None:
        """Does what Master does when it begins or ceases to lead."""
        self.leader_services.end()
        self.leader_services = self._masters.make_services(self)
        if leads:
            self.leader_services.begin()

    def applied(self) -> None:
        """Does what Master does after commands were applied."""
        assert self.node.machine is not None
        changes = self.node.machine.drain_changes()
        if self.leading:
            self.leader_services.changed(changes)

    def accept(self, host: str, socket: ServerSocket) -> None:
        """Serves the connection of an agent."""
        self.loop.call_soon(
            lambda: self.loop.create_task(
                self.leader_services.sessions.serve(cast(web.WebSocketResponse, socket), host)
            )
        )

    def ask(self, work: Callable[[], Coroutine[Any, Any, None]], answered: Callable[[bool], None]) -> None:
        """Runs `work` in the process; `answered` gets whether it succeeded, unless the process dies before."""

        async def do() -> None:
            try:
                await work()
            except NotLeader, OutcomeUnknown, Rejected:
                answered(False)
            else:
                answered(True)

        self.loop.call_soon(lambda: self.loop.create_task(do()))


class SimMasters:
    """The masters of a simulated cluster. Each gets leader services when it begins to lead."""

    def __init__(
        self, cluster: SimCluster[ClusterStateMachine], random: Random, hosts: tuple[str, ...], rates: tuple[float, ...]
    ) -> None:
        self.cluster = cluster
        self.make_services: Callable[[SimMaster], LeaderServices] = LeaderServices
        #: called with attempts whose end was recorded
        self.on_recorded: Callable[[tuple[tuple[int, int, int], ...]], None] = lambda refs: None
        #: called with a host and its incarnation when these are recorded as lost
        self.on_lost: Callable[[str, str], None] = lambda host, incarnation: None
        #: called with an attempt and the digest of its checkpoint when that is acknowledged
        self.on_committed: Callable[[AttemptRef, str], None] = lambda ref, digest: None
        #: called with an incarnation and those of its attempts that are recorded as lost while it goes on
        self.on_attempts_lost: Callable[[str, tuple[AttemptRef, ...]], None] = lambda incarnation, refs: None
        self.clocks: dict[str, SkewedClock] = {name: drifting(cluster.clock, random, rates) for name in cluster.names}
        self.config: ClusterConfig = ClusterConfig(
            masters=tuple(
                MasterConfig(id=n, host=n, port=1, raft_port=2, dir=f"/simulated/{n}") for n in cluster.names
            ),
            hosts=tuple(HostConfig(name=name, slots=SLOTS) for name in hosts),
            settings=SETTINGS,
        )
        self._masters: dict[str, SimMaster] = {}
        cluster.on_leadership = self._leadership
        cluster.on_applied = self._applied

    def close(self) -> None:
        """Closes the event loops at the end of the simulation."""
        for master in self._masters.values():
            master.loop.close()

    def propose(self, name: str, command: c.AnyLogCommand) -> Answer:
        """Gives a client's command to a master."""
        master = self._masters.get(name)
        if master is not None and master.accepts:
            return master.propose(command)
        return self.cluster.propose(name, c.encode(command))

    def leaders(self) -> list[SimMaster]:
        """Returns the masters that take themselves for the leader and can answer, the newest last."""
        found = [master for master in self._masters.values() if master.accepts]
        return sorted(found, key=lambda master: master.term)

    def _leadership(self, name: str, leads: bool, term: int) -> None:
        master, node = self._masters.get(name), self.cluster.nodes[name]
        if master is None or master.generation != node.generation:
            if not leads:
                return
            if master is not None:
                master.loop.close()
            master = self._masters[name] = SimMaster(self, node)
            node.machine.drain_changes()  # type: ignore[union-attr]  # changes from before its leadership do not matter
        master.loop.call_soon(master.leads, leads)

    def _applied(self, name: str) -> None:
        master = self._masters.get(name)
        if master is not None and master.alive:
            master.loop.call_soon(master.applied)
