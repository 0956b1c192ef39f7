"""F30: long tasks through outages, killed processes and returning owners."""

from __future__ import annotations

import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from chaos import counter, task_log
from chaos.network import processes_in
from chaos.scenarios.agents import is_up, submit
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from chaos.waiting import wait_until
from depalma.agent.core.leases import HAND_OVER_LEASE_S
from depalma.client.client import Client
from depalma.common.files import pause_file
from depalma.deploy.local.processes import identify, send
from depalma.model.machines.owner_policy import HostPause

LEASE_S = 4.0
SURVIVE_S = 30.0
#: An outage that short tasks do not survive, and counters must.
BRIEFLY_S = 2 * LEASE_S
_WAIT_S = 120.0
#: A command that was handed over to a new agent keeps the longer lease, and moves only after that.
_MOVED_WITHIN_S = HAND_OVER_LEASE_S + _WAIT_S


def _trial(sizes: dict[str, int], *arguments: Any, **options: Any) -> Trial:
    return Trial(*arguments, agents=sizes["counters"] // 4 + 2, **options)  # two hosts are spare


@scenario("F30", "long counters under outages", short={"counters": 4, "rounds": 1}, whole={"counters": 20, "rounds": 3},
          trial=_trial, clients=1, floor=1.0, load={"pause_s": 0.2},
          settings={"lease_s": LEASE_S})  # fmt: skip
def long_counters(trial: Trial, counters: int, rounds: int) -> None:
    """No two attempts overlap, none resumes from before a commit, and no outage within the deadline costs one."""
    trial.begin()
    with trial.cluster.client(deadline_s=_WAIT_S) as client:
        work = Counters(trial, client, counters)
        try:
            for host in trial.cluster.agents:
                client.set_owner(host, suspend_s=0.5, warn_s=1.0, requeue_s=3.0)
            work.await_commits()
            for _ in range(rounds):
                work.suffer_every_fault()
        finally:
            (work.witness / "end").touch()
        work.judge()


def _restart(trial: Trial, name: str, number: int) -> None:
    trial.cluster.signal(number, name)
    wait_until(lambda: not trial.cluster.running(name), within_s=_WAIT_S, what=f"{name} has ended")
    trial.cluster.start(name)
    trial.cluster.wait_ready()


class Counters:
    """The counters of a trial, and the faults that they meet. Each fault strikes one host, and repairs it."""

    def __init__(self, trial: Trial, client: Client, count: int) -> None:
        self._trial = trial
        self._cluster = trial.cluster
        self._count = count
        self.witness = trial.directory / "counters"
        self.witness.mkdir()
        argv = [sys.executable, "-P", counter.__file__, str(self.witness)]
        self._job = submit(
            trial, client, "counters", argv, array=count, cwd="", checkpoint="state", survive_s=SURVIVE_S
        )

    def await_commits(self) -> None:
        """Returns when every counter has committed a checkpoint from now on."""
        before = len(self._entries())
        wait_until(
            lambda: {entry.task for entry in self._entries()[before:] if entry.word == "committed"},
            lambda tasks: len(tasks) == self._count,
            within_s=_WAIT_S,
            what="every counter commits a checkpoint",
            every_s=0.2,
        )

    def suffer_every_fault(self) -> None:
        """Injects each fault once, and checks that it moves exactly the counters that it has to."""
        harmless = [self._cut_briefly, self._kill_agent, self._restart_agents, self._kill_leader, self._kill_masters]
        moving = [self._cut_for_long, self._kill_host, self._let_owner_return]
        faults: list[Callable[[str], None]] = [*harmless, *moving]
        for fault in self._trial.random.sample(faults, len(faults)):
            before = self._job.tasks()
            host = self._trial.random.choice(before).host
            fault(host)
            wait_until(partial(is_up, self._trial, host), within_s=_WAIT_S, what=f"{host} is up", every_s=0.2)
            self.await_commits()
            moved = {old.id for old, new in zip(before, self._job.tasks(), strict=True) if old.attempt != new.attempt}
            expected = {task.id for task in before if task.host == host and fault in moving}
            self._trial.require(moved == expected, f"{fault.__name__} of {host} moved {moved}, not {expected}")

    def _cut_briefly(self, host: str) -> None:
        self._trial.network.cut(host, self._cluster.masters)
        self._trial.run_for(BRIEFLY_S)
        self._trial.network.heal()

    def _kill_agent(self, host: str) -> None:
        self._cluster.kill(host)
        self._trial.run_for(self._trial.random.uniform(0, BRIEFLY_S))
        self._cluster.start(host)

    def _restart_agents(self, _: str) -> None:
        for host in self._cluster.agents:  # as an upgrade does
            _restart(self._trial, host, signal.SIGUSR1)

    def _kill_leader(self, _: str) -> None:
        _restart(self._trial, self._cluster.leader(), signal.SIGKILL)

    def _kill_masters(self, _: str) -> None:
        self._cluster.kill(*self._cluster.masters)
        self._trial.run_for(BRIEFLY_S)
        self._cluster.start(*self._cluster.masters)
        self._cluster.wait_ready()

    def _cut_for_long(self, host: str) -> None:
        self._trial.network.cut(host, self._cluster.masters)
        self._await_moved(host)
        self._trial.network.heal()

    def _kill_host(self, host: str) -> None:
        """Nothing of it can say a last word. Its next agent knows that the counters are dead, so nobody waits."""
        processes = [found for pid in processes_in([self._trial.network.path(host)]) if (found := identify(pid))]
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in processes:
                send(process, number)
        killed_s = time.monotonic()
        _restart(self._trial, host, signal.SIGKILL)
        self.await_commits()
        self._trial.expect("counters of a killed host go on", time.monotonic() - killed_s, SURVIVE_S / 2)

    def _let_owner_return(self, host: str) -> None:
        directory = self._trial.directory / host
        pause_file.begin(directory, HostPause(time.time(), None, "owner"))
        self._await_moved(host)
        pause_file.end(directory)

    def _await_moved(self, host: str) -> None:
        wait_until(
            lambda: [task.id for task in self._job.tasks() if task.host == host or task.state != "running"],
            lambda left: not left,
            within_s=_MOVED_WITHIN_S,
            what=f"the counters of {host} run elsewhere",
            every_s=0.2,
        )

    def _entries(self) -> list[task_log.Entry]:
        return task_log.read(self.witness / "log")

    def judge(self) -> None:
        """Compares what the counters have logged with the promises, and with the cluster's records."""
        tasks = self._job.wait(_WAIT_S).tasks()
        entries, violations = self._entries(), self._trial.report.violations
        violations += task_log.overlaps(task_log.runs(entries)) + task_log.repeated(entries)
        violations += task_log.misrecorded(entries, tasks, set())
        violations += lost_commits(entries)
        words = Counter(entry.word for entry in entries)
        self._trial.note(f"{words['start']} attempts, {words['committed']} checkpoints, {words['refused']} refused")


def lost_commits(entries: list[task_log.Entry]) -> Iterator[str]:
    """Yields the attempts that resumed from before a commit that had been acknowledged."""
    committed: Counter[str] = Counter()
    for entry in entries:
        count = entry.pid  # see counter.py
        if entry.word == "committed":
            committed[entry.task] = count
        elif entry.word == "resumed" and count < committed[entry.task]:
            yield f"attempt {entry.attempt} of {entry.task} resumed from {count}, not from {committed[entry.task]}"
