"""The hosts of a simulated cluster, their faults, and the checks that hold for them at every moment."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random

from msgspec.structs import replace

from depalma.agent.core.agent_core import AgentCore
from depalma.master.state.commands import SubmitJob
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import AttemptRef, JobSpec
from depalma.model.machines.lease import CONFIRM_WITHIN_S
from depalma.testing.cluster import SimCluster, Violation
from tests.support.sim_agents import SimAgent
from tests.support.sim_masters import FAST, SETTINGS, SLOW, SimMaster, SimMasters
from tests.support.sim_processes import LONG, ExecutionChecker
from tests.support.sim_wire import NetworkCuts

#: an agent with the slowest clock has a lease for at most this long after its last frame that reached a master
BELIEVES_FOR_S = SETTINGS.lease_s / SLOW + 0.001
#: and may have live tasks for a little longer, until it has read the clock and killed them
RUNS_FOR_S = BELIEVES_FOR_S + 0.15
_WATCH_S = 0.02
_LONG_COMMAND = JobSpec(kind="command", argv=("/bin/true",), priority=2, checkpoint="state")
_LONG_SPECS = (
    _LONG_COMMAND,
    replace(_LONG_COMMAND, warn_signal="USR1", warn_before_s=0.5, timeout_s=4.0, resume_on_timeout=2),
    replace(_LONG_COMMAND, memory_bytes=1 << 30, memory_max_bytes=4 << 30, priority=3, preempt=True),
    JobSpec(kind="function", function="pkg:f", priority=2, checkpoint="state"),
)
_GPU_CALLS = JobSpec(kind="function", function="pkg:f", priority=2, tags=("model",))
_GPU_JOBS = 3


class SimHosts:
    """Three agents, and the masters to which they connect."""

    def __init__(self, cluster: SimCluster[ClusterStateMachine], random: Random) -> None:
        self.timeline = cluster.timeline
        self.random = random
        self.executions = ExecutionChecker()
        self.cuts = NetworkCuts(random)
        names = ("h0", "h1", "h2")
        # Half of the runs have the worst allowed clocks: fast ones for masters, slow ones for agents.
        worst = random.random() < 0.5
        self.masters = SimMasters(cluster, random, names, (FAST,) if worst else (SLOW, 1.0, FAST))
        self.masters.on_recorded = self._check_recorded
        self.masters.on_lost = self._check_lost
        self.masters.on_attempts_lost = self._check_attempts_lost
        self.masters.on_committed = self.executions.checkpoints.committed
        #: whether there are tasks that outlive the lease and their agent
        self.has_long_leases = False
        self.has_kept_workers = False
        self.make_core: Callable[..., AgentCore] = AgentCore
        self.agents = [
            SimAgent(self, name, (SLOW,) if worst else (SLOW, 1.0, FAST), exits=random.random() < 0.3) for name in names
        ]
        if random.random() < 0.3:  # another machine has the same host name
            self.agents.append(SimAgent(self, "twin", (SLOW,), exits=False, host="h0"))
        self.faults: Counter[str] = Counter()
        self._recorded: set[AttemptRef] = set()
        self._busy: set[str] = set()  #: hosts with a frozen process
        self._active = True
        every = [
            self._kill, self._stop, self._lose_power, self._lose_monitor, self._freeze, self._freeze_monitor,
            self._cut, self._cut, self._cut_one_way, self._cut_one_way, self._cut_with_leader, self._weather,
        ]  # fmt: skip
        # Each run has its own selection, so that no fault hides the effects of the others.
        self._kinds = random.sample(every, random.randrange(1, len(every) + 1))
        self._rate = random.choice([0.7, 1.5, 3.0])

    def begin(self) -> None:
        """Start."""
        for agent in self.agents:
            self.timeline.after(self.random.uniform(0.0, 0.1), agent.start)
        self.timeline.after(self.random.uniform(0.0, 0.1), self._inject_next)
        self.timeline.after(_WATCH_S, self._check_agents)
        if self.has_long_leases:
            self._rate /= 2  # or few tasks would get old enough
            self._kinds += [self._kill, self._cut_for_long]
            self._submit_long_task()
        if self.has_kept_workers:
            self._submit_gpu_calls()

    def _submit_gpu_calls(self) -> None:
        """Lets several pools, and calls that keep no state, compete for the GPUs."""
        if not self._active:
            return
        self.timeline.after(0.3, self._submit_gpu_calls)
        choice = self.random.choice
        for master in self.masters.leaders():
            state = master.state
            if sum(job.spec.tags == _GPU_CALLS.tags and not job.is_final for job in state.jobs.values()) < _GPU_JOBS:
                kept = choice(["1", "1", "2", ""])
                spec = replace(_GPU_CALLS, count=choice([1, 3, 6]), gpus=choice([0.5, 1]), keep_state=kept)
                spec = replace(spec, client=choice(["", "a client"]))
                master.propose(SubmitJob("", spec, master.wall()))

    def _submit_long_task(self) -> None:
        """Keeps about one long task for each host under way, which leaves a slot for short ones."""
        if not self._active:
            return
        self.timeline.after(0.3, self._submit_long_task)
        for master in self.masters.leaders():
            state = master.state
            if sum(LONG in job.spec.tags and not job.is_final for job in state.jobs.values()) < len(state.hosts):
                spec = self.random.choice(_LONG_SPECS)
                spec = replace(spec, tags=(LONG,), survive_s=self.random.choice([-1.0, 0.0, 1.5, 3.0]))
                master.propose(SubmitJob("", spec, master.wall()))

    def end(self) -> None:
        """Stop injecting faults, and repair everything."""
        self._active = False
        self.cuts.blocked.clear()
        self.cuts.slowest_s = 0.002
        for agent in self.agents:
            self._thaw(agent)
            agent.processes.short_tasks = True
            if agent.name == agent.host:
                agent.start()
            else:
                agent.retire()

    @property
    def now(self) -> float:
        """The true time."""
        return self.timeline.clock.monotonic()

    @property
    def idle(self) -> bool:
        """Whether all agents are idle."""
        return all(agent.idle for agent in self.agents if not agent.retired)

    def reachable_masters(self, host: str) -> list[SimMaster]:
        """Masters that would accept the host's connection now, including one that does not know that it was deposed."""
        return [
            master
            for master in self.masters.leaders()
            if not self.cuts.cut(host, master.master_id) and not self.cuts.cut(master.master_id, host)
        ]

    def _check_recorded(self, refs: tuple[AttemptRef, ...]) -> None:
        """The end of each attempt must be recorded only once (I2)."""
        for ref in refs:
            if ref in self._recorded:
                raise Violation(f"I2: the end of {ref} was recorded twice")
            self._recorded.add(ref)

    def _check_lost(self, host: str, incarnation: str) -> None:
        """A lost incarnation must have no live tasks and no lease, since its tasks may now run elsewhere (I3).

        If the master was frozen, this is called late, and the host may already have a new incarnation.
        """
        (agent,) = (one for one in self.agents if incarnation.startswith(f"{one.name}-"))
        live = [ref for ref in agent.processes.live if incarnation in agent.incarnations_of(ref)]
        if live or agent.holds_lease(incarnation):
            raise Violation(f"I3: {host} is recorded as lost while it has {live if live else 'a lease'}")

    def _check_attempts_lost(self, incarnation: str, refs: tuple[AttemptRef, ...]) -> None:
        """An attempt that is recorded as lost must be dead (I3)."""
        (agent,) = (one for one in self.agents if incarnation.startswith(f"{one.name}-"))
        self.faults["short tasks moved while long ones stayed"] += 1
        live = agent.processes.live.keys() & refs
        if live:
            raise Violation(f"I3: {sorted(live)} are recorded as lost while they run on {agent.name}")

    def _check_agents(self) -> None:
        """After the end of its lease, a disconnected agent must have no live tasks, and know that it has no lease
        (I3)."""
        for agent in self.agents:
            silent_s = self.now - agent.heard_s
            live = [ref for ref in agent.processes.live if silent_s > _runs_for_s(agent, ref)]
            if live or (silent_s > BELIEVES_FOR_S and agent.holds_lease()):
                what = f"runs {live}" if live else "believes in its lease"
                raise Violation(f"I3: {agent.name} {what} {silent_s:.2f} s after its last word, {SETTINGS.lease_s:g} s")
        self.timeline.after(_WATCH_S, self._check_agents)

    # ------------------------------------------------------------ faults

    def _inject_next(self) -> None:
        if not self._active:
            return
        self.random.choice(self._kinds)(self.random.choice(self.agents))
        self.timeline.after(self.random.expovariate(self._rate), self._inject_next)

    def _kill(self, agent: SimAgent) -> None:
        if agent.name not in self._busy:
            self.faults["agent killed"] += 1
            agent.kill("agent died")

    def _stop(self, agent: SimAgent) -> None:
        if agent.name not in self._busy and agent.core is not None:
            self.faults["agent restarted"] += 1
            agent.stop()

    def _lose_power(self, agent: SimAgent) -> None:
        if agent.name not in self._busy:
            self.faults["host lost power"] += 1
            agent.lose_power()

    def _lose_monitor(self, agent: SimAgent) -> None:
        if agent.name not in self._busy:
            self.faults["monitor killed"] += 1
            agent.lose_monitor()

    def _freeze(self, agent: SimAgent) -> None:
        if agent.name not in self._busy and agent.core is not None:
            self.faults["agent frozen"] += 1
            agent.frozen = True
            self._thaw_later(agent)

    def _freeze_monitor(self, agent: SimAgent) -> None:
        if agent.name not in self._busy and agent.core is not None:
            self.faults["monitor frozen"] += 1
            agent.processes.frozen = True
            self._thaw_later(agent)

    def _thaw_later(self, agent: SimAgent) -> None:
        self._busy.add(agent.name)
        self.timeline.after(self._lasts_s(), partial(self._thaw, agent))

    def _thaw(self, agent: SimAgent) -> None:
        self._busy.discard(agent.name)
        if agent.frozen:
            agent.thaw()
        if agent.processes.frozen:
            agent.processes.thaw()

    def _lasts_s(self) -> float:
        """Returns a duration that is shorter or longer than the lease."""
        return self.random.choice([self.random.uniform(0.05, 0.9), self.random.uniform(0.9, 4.0)])

    def _cut(self, agent: SimAgent) -> None:
        """Disconnects an agent from all masters, or from one."""
        self.faults["agent cut off"] += 1
        names = self.masters.cluster.names
        apart = names if self.random.random() < 0.7 else (self.random.choice(names),)
        self._block({(agent.name, name) for name in apart} | {(name, agent.name) for name in apart})

    def _cut_for_long(self, agent: SimAgent) -> None:
        """Disconnects an agent from all masters for about as long as the longest lease."""
        self.faults["agent cut off"] += 1
        directions = {(agent.name, name) for name in self.masters.cluster.names}
        self._block(directions | {(name, host) for host, name in directions}, self.random.uniform(2.5, 6.0))

    def _cut_one_way(self, agent: SimAgent) -> None:
        self.faults["agent cut off one way"] += 1
        names = self.masters.cluster.names
        directions = {(agent.name, name) for name in names}
        self._block(directions if self.random.random() < 0.5 else {(name, host) for host, name in directions})

    def _cut_with_leader(self, agent: SimAgent) -> None:
        """Separates an agent and the leader from all others, so that the leader is deposed without knowing it. Often it
        is frozen too, which makes it believe in its leadership for longest."""
        cluster, leader = self.masters.cluster, self.masters.cluster.leader()
        if leader is None:
            return
        self.faults["agent cut off with the leader"] += 1
        others = [name for name in cluster.names if name != leader]
        cluster.network.partition([leader], others)
        lasts_s = self.random.uniform(1.0, 4.0)
        self._block({(agent.name, name) for name in others} | {(name, agent.name) for name in others}, lasts_s)
        self.timeline.after(lasts_s, cluster.network.heal)
        node = cluster.nodes[leader]
        if node.frozen or self.random.random() < 0.3:
            return
        cluster.freeze(leader)
        generation = node.generation
        self.timeline.after(
            self.random.uniform(0.5, 0.95),
            lambda: cluster.thaw(leader) if node.generation == generation and node.frozen else None,
        )

    def _block(self, directions: set[tuple[str, str]], lasts_s: float = 0.0) -> None:
        """Blocks these directions for a while."""
        self.cuts.blocked |= directions
        self.timeline.after(lasts_s or self._lasts_s(), lambda: self.cuts.blocked.difference_update(directions))

    def _weather(self, _: SimAgent) -> None:
        self.faults["agents' lines slow"] += 1
        self.cuts.slowest_s = self.random.choice([0.002, 0.05, 0.4])


def _runs_for_s(agent: SimAgent, ref: AttemptRef) -> float:
    """Returns how long an attempt may live after its agent's last word, by what a leader has sent that agent."""
    watchdog_s = CONFIRM_WITHIN_S if agent.granted_s and agent.processes.frozen else 0.0
    longer_s = max(0.0, agent.granted_s.get(ref, 0.0) - SETTINGS.lease_s)
    return RUNS_FOR_S + (longer_s + watchdog_s) / SLOW
