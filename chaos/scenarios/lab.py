"""F29: a whole lab under steady work and random faults. Violations are printed when they are found."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from random import Random
from typing import Any

from chaos.lab.cluster import LabCluster
from chaos.lab.faults import Repair, strike_host, strike_masters
from chaos.lab.ledger import Ledger, Outage
from chaos.lab.plan import Fault, plan
from chaos.lab.work import SteadyWork
from chaos.mounts import private_mounts
from chaos.scenarios.agents import SURVIVE_S
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from depalma.agent.host.load_meter import cpu_ticks_below
from depalma.agent.monitor import process_tree
from depalma.agent.monitor.clock import boottime
from depalma.client.client import Client
from depalma.errors import DepalmaError

TELL_EVERY_S = 60.0
#: how the faults end a daemon
_CAUSED = (0, -signal.SIGKILL, -signal.SIGTERM)


class LabTrial(Trial):
    """A trial that other runs on the machine cannot see."""

    cluster_type = LabCluster
    cluster: LabCluster

    def __init__(self, sizes: Mapping[str, Any], *arguments: Any, **options: Any) -> None:
        lease_s = sizes["lease_s"]
        settings = {
            "lease_s": lease_s,
            "heartbeat_s": 0.0,
            "election_s": [max(0.3, lease_s / 20), max(0.6, lease_s / 10)],
            "snapshot_every_entries": 5000,
            "api_tls": "prefer",  # agents use TLS, the harness need not
        }
        load = {"work": None, "pause_s": 1.0, "deadline_s": 4 * lease_s}
        super().__init__(
            *arguments, agents=sizes["hosts"], clients=2, floor=0.0, load=load, settings=settings, **options
        )
        self._privacy = ExitStack()

    def __enter__(self) -> LabTrial:
        with ExitStack() as privacy:
            privacy.enter_context(private_mounts(self.directory))
            super().__enter__()
            self._privacy = privacy.pop_all()
        self.watch.every_s = 1.0
        return self

    def _close(self, *, failed: bool) -> None:
        with self._privacy:
            super()._close(failed=failed)


@scenario("F29", "a whole lab under random faults", short={"hosts": 8, "seconds": 15, "lease_s": 5.0},
          whole={"hosts": 250, "seconds": 3600, "lease_s": 60.0}, needs=("flock", "tc", "mount", "setpriv"),
          trial=LabTrial)  # fmt: skip
def whole_lab(trial: LabTrial, hosts: int, seconds: int, lease_s: float) -> None:
    """Nothing may be lost, run twice or get stuck, and in the end every host must work."""
    _say(f"seed {trial.report.seed}: {hosts} hosts boot in {trial.directory}")
    trial.begin()
    faults = plan(Random(trial.report.seed), trial.cluster.agents, seconds, lease_s)
    stuck_s = 3 * lease_s + 30 * trial.slack
    with trial.cluster.client(deadline_s=stuck_s) as client, ThreadPoolExecutor(1, "chaos-work") as thread:
        run = LabRun(trial, client, seconds, lease_s, stuck_s)
        working = thread.submit(run.work)
        try:
            run.strike(faults, working)
        finally:
            run.repaired.set()
        try:
            working.result()
            run.finish()
        except DepalmaError as error:
            run.report([f"I1, I9: {type(error).__name__}: {error}"])


class LabRun:
    """One thread makes the faults, another submits and checks."""

    def __init__(self, trial: LabTrial, client: Client, seconds: float, lease_s: float, stuck_s: float) -> None:
        self.repaired = threading.Event()
        self._trial = trial
        self._cluster = trial.cluster
        self._client = client
        self._lease_s = lease_s
        self._stuck_s = stuck_s
        self._ledger = Ledger(stuck_s, SURVIVE_S * trial.slack)
        self._work = SteadyWork(client, self._ledger, trial.directory, boottime() + seconds)
        self._struck: Counter[str] = Counter()
        self._up = 0
        self._began_s = boottime()
        self._told = (self._began_s, _cpu_s())

    def strike(self, faults: list[Fault], working: Future[None]) -> None:
        """Begins and ends each fault at its time. If the work fails, it only ends them."""
        steps = [(at_s, fault) for fault in faults for at_s in (fault.begins_s, fault.ends_s)]
        lasting: dict[Fault, tuple[Outage, Repair]] = {}
        with (self._trial.directory / "faults.log").open("w", buffering=1) as log:
            for at_s, fault in sorted(steps, key=lambda step: step[0]):
                wait([working], timeout=max(0.0, self._began_s + at_s - boottime()))
                what = f"{time.strftime('%T')} {boottime():.2f} {' '.join(fault.hosts) or 'masters'}: {fault.kind}"
                if fault in lasting:
                    log.write(f"{what}: over\n")
                    outage, repair = lasting.pop(fault)
                    for step in repair:
                        step()
                    outage.ended_s = boottime()
                elif not working.done():
                    log.write(f"{what}\n")
                    lasting[fault] = self._begin(fault)

    def _begin(self, fault: Fault) -> tuple[Outage, Repair]:
        self._struck[fault.kind] += 1
        outage = Outage(fault.kind, boottime())
        for host in self._cluster.agents if fault.kind == "all masters killed" else fault.hosts:
            self._ledger.outages[host].append(outage)
        if not fault.hosts:
            return outage, strike_masters(self._cluster, fault.kind)
        return outage, [step for host in fault.hosts for step in strike_host(self._cluster, fault.kind, host)]

    def work(self) -> None:
        """Keeps a task for each host under way until all faults are over."""
        while not self.repaired.is_set():
            self._work.fill(len(self._cluster.agents), self._lease_s)
            self._trial.foreign.update(self._work.jobs)
            self.repaired.wait(self._lease_s / 8)
            self._check()

    def finish(self) -> None:
        """Gives each host a last task, waits for all work, and sums up."""
        for host in self._cluster.agents:
            self._work.submit([0.0], on_host=host)
        self._trial.foreign.update(self._work.jobs)
        deadline_s = boottime() + 3 * self._stuck_s
        while self._work.live and boottime() < deadline_s:
            time.sleep(self._lease_s / 8)
            self._check()
        self.report([f"I9: {self._work.live} tasks have not ended"] if self._work.live else self._work.check_again())
        self._sum_up()

    def report(self, violations: Iterable[str]) -> None:
        """Prints and records those that are new."""
        report = self._trial.report
        for violation in violations:
            if violation not in report.violations:
                report.violations.append(violation)
                report.overlaps += violation.startswith("I3")
                _say(f"BROKEN: {violation}")

    def _check(self) -> None:
        self.report(self._of_daemons())
        self.report(self._work.check())
        states = {host.name: host.state for host in self._client.hosts()}
        self._up = list(states.values()).count("up")
        if strange := states.keys() ^ set(self._cluster.agents):
            self.report([f"hosts that are missing or too many: {sorted(strange)}"])
        self.report(self._ledger.stuck_hosts(states, boottime()))
        if boottime() >= self._told[0] + TELL_EVERY_S:
            self._tell()

    def _of_daemons(self) -> Iterator[str]:
        exits = [(name, int(code)) for name, code in map(str.split, self._cluster.exits.read_text().splitlines())]
        exits += [(name, daemon.exit_code or 0) for name, daemon in self._cluster.daemons.items()]
        yield from (f"{name} ended by itself with exit code {code}" for name, code in exits if code not in _CAUSED)
        yield from (f"I8: {fork}" for fork in self._trial.watch.forks[:1])
        yield from (f"two leaders of one term: {pair}" for pair in self._trial.watch.double_leaders)

    def _tell(self) -> None:
        (before_s, used_s), self._told = self._told, (boottime(), _cpu_s())
        cores = (self._told[1] - used_s) / (self._told[0] - before_s)
        _say(
            f"{self._told[0] - self._began_s:.0f} s: {self._up} hosts up, {self._struck.total()} faults, "
            f"{len(self._ledger.hosts)} attempts, {self._work.live} tasks under way, "
            f"{len(self._trial.report.violations)} violations, {cores:.2f} cores"
        )

    def _sum_up(self) -> None:
        trial = self._trial
        tasks = [task for tasks in self._work.ended.values() for task in tasks]
        boot_at = time.time() - boottime()
        lost = [
            (attempt.host, attempt.finished_at - boot_at)
            for task in tasks
            for attempt in task.attempts
            if attempt.state == "lost" and attempt.finished_at is not None
        ]
        spared = {host for host, at_s in lost if not self._ledger.was_struck(host, at_s - 3 * self._lease_s, at_s)}
        trial.note(", ".join(f"{kind} {count}" for kind, count in sorted(self._struck.items())))
        trial.note(f"{len(self._ledger.overslept)} attempts slept while their tasks moved")
        trial.note(f"{sum(task.state == 'lost' for task in tasks)} tasks that may run once ended with their hosts")
        trial.note(f"{_memory_bytes() / 1e9:.1f} GB of memory in all processes")
        trial.expect("hosts that lost tasks without a fault", len(spared), 0, "", about=" ".join(sorted(spared)))
        trial.expect_many("faults", self._struck.total(), 1)
        trial.expect_many("tasks", len(tasks), 2 * len(self._cluster.agents))
        trial.expect_many("attempts that ended with their hosts", len(lost), 1)


def _say(text: str) -> None:
    sys.stdout.write(f"F29 {time.strftime('%T')} {text}\n")
    sys.stdout.flush()


def _cpu_s() -> float:
    return time.process_time() + cpu_ticks_below(os.getpid()) / os.sysconf("SC_CLK_TCK")


def _memory_bytes() -> int:
    sums = (process_tree.read(f"/proc/{pid}/smaps_rollup") for pid, _ in process_tree.descendants(os.getpid()))
    return 1024 * sum(int(text.partition(b"Pss:")[2].split()[0]) for text in sums if text)
