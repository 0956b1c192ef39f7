"""One seeded run of 30 simulated seconds: a cluster under load with injected faults, then repaired and checked."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import Any, Protocol
from unittest.mock import patch

from depalma.consensus.core import Core
from depalma.master.state.handlers import checkpoints
from depalma.master.state.machine import ClusterStateMachine
from depalma.testing.clock import SkewedClock
from depalma.testing.cluster import Answer, SimCluster
from depalma.testing.ledger import Ledger
from tests.support.agent_bugs import AgentBug
from tests.support.catch_up import CatchUp
from tests.support.fault_injector import FaultInjector
from tests.support.job_load import JobLoad
from tests.support.ledger_load import LedgerLoad
from tests.support.pipeline_load import PipelineLoad
from tests.support.single_call_load import SingleCallLoad

#: virtual seconds with faults, and of the whole run
FAULTS_S = 20.0
RUN_S = 30.0
#: after the repair, a command must be acknowledged and applied everywhere within this time
CONVERGE_S = 5.0
#: a run lasts longer if the jobs left at the repair need it, at this much each; the hosts take 0.09 s on average
JOB_S = 0.15


@dataclass(slots=True)
class RunReport:
    """Counts of a run, and a digest that is equal for equal runs."""

    seed: int
    digest: str = ""
    replicas: int = 3
    load: str = ""
    acknowledged: int = 0
    unknown: int = 0
    reads: int = 0
    #: number of injected faults by kind
    faults: Counter[str] = field(default_factory=Counter)
    terms: int = 0
    virtual_s: float = 0.0


class SimLoad(Protocol):
    """Clients of a simulated cluster, which record their answers."""

    @property
    def acknowledged(self) -> int: ...
    @property
    def unknown(self) -> int: ...
    @property
    def reads(self) -> int: ...
    @property
    def jobs_left(self) -> int: ...

    def begin(self) -> None:
        """Start."""
        ...

    def end(self) -> None:
        """Start no new operations."""
        ...

    def finished(self) -> bool:
        """Whether all operations and jobs have ended."""
        ...

    def probe(self, leader: str) -> Answer:
        """Propose one more command."""
        ...

    def judge(self) -> None:
        """Raise Violation if the clients' answers and the replicas' states contradict each other."""
        ...


@dataclass(slots=True)
class Simulation:
    """One run; `go` executes it and leaves cluster and load for inspection."""

    seed: int
    core_class: type[Core] = Core
    #: whether to use the product's state machine instead of a ledger; None: the seed decides
    jobs: bool | None = None
    #: a bug to plant into the agents, if the run has any
    agent_bug: AgentBug | None = None
    cluster: SimCluster[Any] = field(init=False)
    fault_injector: FaultInjector = field(init=False)
    load: SimLoad = field(init=False)

    def __post_init__(self) -> None:
        random = Random(self.seed)
        rng = random.random()
        # Not among the small seeds, which tests name for what they find.
        has_pipelines = self.jobs is None and self.seed >= 10_000 and self.seed % 10 == 5
        jobs = (rng < 0.4 or has_pipelines) if self.jobs is None else self.jobs
        spares = 0 if jobs else random.choice([0, 2])
        self.cluster = SimCluster(
            ClusterStateMachine if jobs else Ledger,
            seed=self.seed,
            size=random.choice([1, 3, 5] if spares else [3, 3, 5]),
            spares=spares,
            state_hash=(lambda machine: machine.state_hash) if jobs else Ledger.state_hash,
            snapshot_every_entries=random.choice([10, 40, 1_000] if jobs else [4, 10, 40, 1_000]),
            keep_entries=random.choice([0, 5, 100]),
            reserve_bytes=2_000,
            segment_bytes=random.choice([500, 4_000, 1_000_000]),
            group_commands=random.choice([1, 3, 100]),
        )
        self.cluster.core_class = self.core_class
        if random.random() < 0.7:
            self._mix_clocks(random)
        if jobs:
            kind = SingleCallLoad if 0.3 <= rng < 0.4 else JobLoad
            self.load = load = (PipelineLoad if has_pipelines else kind)(self.cluster, random)
            load.hosts.has_long_leases = self.seed % 4 == 3
            load.hosts.has_kept_workers = self.seed >= 10_000 and self.seed % 10 in (3, 7)
            if self.agent_bug is not None:
                self.agent_bug.plant(load.hosts)
            self.fault_injector = FaultInjector(self.cluster, random)
            if load.hosts.has_long_leases:
                self.fault_injector.rates = (0.1, 0.3, 0.7)  # a leader has to last for a long lease to see it end
        else:
            self.load = ledgers = LedgerLoad(self.cluster, random)
            self.fault_injector = FaultInjector(self.cluster, random, ledgers.change_members if spares else None)
        self.cluster.start()
        self.cluster.run_for(random.choice([0.0, 1.0]))

    def _mix_clocks(self, random: Random) -> None:
        """Give each machine a clock with its own rate and time."""
        fastest = random.choice([1.05, 1.3])
        for node in self.cluster.nodes.values():
            node.clock = SkewedClock(
                self.cluster.clock,
                rate=random.uniform(1 / fastest, fastest),
                offset_s=random.uniform(0.0, 1e5),
                wall_s=random.uniform(-3_600.0, 3_600.0),
            )

    def go(self) -> RunReport:
        """Execute the run. Raises Violation if a guarantee is broken: a lost acknowledged command, different states,
        two leaders in a term, a stale read, unnoticed damage, or no agreement in time after the repair."""
        cluster = self.cluster
        try:
            with patch.object(checkpoints, "is_live", (self.agent_bug or AgentBug()).is_live):
                self._inject_faults()
        finally:
            if isinstance(self.load, JobLoad):
                self.load.hosts.masters.close()
        faults = self.fault_injector.faults + (self.load.hosts.faults if isinstance(self.load, JobLoad) else Counter())
        return RunReport(
            seed=self.seed,
            digest=cluster.digest(),
            replicas=len(cluster.founders),
            load=type(self.load).__name__,
            acknowledged=self.load.acknowledged,
            unknown=self.load.unknown,
            reads=self.load.reads,
            faults=faults + Counter({"disk replaced": self.fault_injector.operator.wiped}),
            terms=max((node.core.term for node in cluster.nodes.values() if node.core), default=0),
            virtual_s=cluster.clock.monotonic(),
        )

    def _inject_faults(self) -> None:
        self.load.begin()
        self.fault_injector.begin()
        self.cluster.run_for(FAULTS_S - self.cluster.clock.monotonic())
        self.load.end()
        self.fault_injector.end()
        self._converge()
        self.cluster.ensure_same()
        self.load.judge()

    def _converge(self) -> None:
        """Wait until a new command is acknowledged and applied everywhere, then until all jobs have ended."""
        cluster, last = self.cluster, list[Answer]()
        catch_up = CatchUp()
        cluster.on_send = catch_up.note

        def acknowledged() -> bool:
            if not last or (last[-1].done and last[-1].error is not None):
                leader = cluster.leader()
                if leader is not None:
                    last.append(self.load.probe(leader))
            return bool(last) and last[-1].done and last[-1].error is None

        def equal() -> bool:
            nodes = [cluster.nodes[name] for name in cluster.members() if not cluster.nodes[name].found_damage]
            return len({node.core.applied_index if node.core else -1 for node in nodes}) == 1

        healed_s = cluster.clock.monotonic()
        cluster.wait_until(acknowledged, within_s=CONVERGE_S, what="a command is acknowledged after all is repaired")
        left_s = healed_s + CONVERGE_S - cluster.clock.monotonic()
        cluster.wait_until(equal, within_s=left_s, what="all replicas have applied the same")
        left_s = healed_s + max(RUN_S - FAULTS_S, JOB_S * self.load.jobs_left) - cluster.clock.monotonic()
        cluster.wait_until(
            lambda: self.load.finished() and self.fault_injector.repaired and equal(),
            within_s=left_s,
            what="everything that was begun has ended, and every replica is whole",
        )
        catch_up.judge()
        cluster.run_for(max(0.0, RUN_S - cluster.clock.monotonic()))
        cluster.wait_until(equal, within_s=0.5, what="all replicas have applied the same")


def run(
    seed: int, *, core_class: type[Core] = Core, jobs: bool | None = None, agent_bug: AgentBug | None = None
) -> RunReport:
    """Run one seed. Raises Violation as `Simulation.go` does, with the digest until then as a note."""
    simulation = Simulation(seed, core_class, jobs, agent_bug)
    try:
        return simulation.go()
    except Exception as error:
        error.add_note(simulation.cluster.digest())
        raise
