"""F14 to F16 and F27: agents that are disconnected, frozen or killed, or whose clocks are wrong."""

from __future__ import annotations

import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos import hiding_tasks, task_log
from chaos.requirements import faketime_library
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from chaos.waiting import wait_until
from depalma.client.client import Client
from depalma.client.jobs.handles import JobHandle
from depalma.model.machines.lease import lease_times

#: short leases: an agent kills its tasks after 2 s without a master, and masters move them after 3.5 s
SETTINGS = {"lease_s": 2.0, "lease_margin": 0.75, "heartbeat_s": 0.25}
TIMES = lease_times(2.0, 0.75, 0.25)
STOP_WITHIN_S = TIMES.stop_s + 0.5
MOVED_WITHIN_S = 5.0
BACK_WITHIN_S = 5.0
SURVIVE_S = 2.0
LEAST_GAP_S = 0.5


class HidingTasks:
    """Runs tasks with hidden processes on a trial's agents, and finds out where these live."""

    def __init__(self, trial: Trial, tasks: int) -> None:
        self.trial = trial
        self.log = trial.directory / "hiding-log"
        self.flag = trial.directory / "hiding-log.end"
        self.tasks = tasks
        self.smallest_gap_s = 0.0  #: between two attempts of a task; known at the end
        argv = hiding_tasks.command(self.log, self.flag)
        with trial.cluster.client() as client:
            submit(trial, client, "hiding", argv, array=tasks, survive_s=0)
        wait_until(self.running, lambda seen: seen == tasks, within_s=15, what="all tasks running")

    def running(self) -> int:
        """Returns the number of tasks whose processes all run."""
        seen = Counter(task for host in self.trial.cluster.agents for task in self.on(host) if task)
        return sum(count >= hiding_tasks.LOGGING for count in seen.values())

    def on(self, host: str) -> list[str]:
        """Returns the task of each process on a host."""
        space = self.trial.network.namespace(host)
        return hiding_tasks.living(self.log, os.stat(Path("/run/netns") / space).st_ino)

    def busiest(self) -> str:
        """Returns the host with the most processes."""
        return max(self.trial.cluster.agents, key=lambda host: len(self.on(host)))

    def dead(self, host: str, since_s: float, within_s: float) -> float:
        """Waits until no process is left on a host; returns the seconds since then. Errors: TooLate."""
        wait_until(lambda: self.on(host), lambda left: not left, within_s=within_s + 10, what=f"{host} has none left")
        return time.monotonic() - since_s

    def moved(self, since_s: float) -> float:
        """Waits until all tasks run again; returns the seconds since then. Errors: TooLate."""
        wait_until(self.running, lambda seen: seen >= self.tasks, within_s=30, what="all tasks running again")
        return time.monotonic() - since_s


def submit(trial: Trial, client: Client, name: str, argv: list[str], **options: Any) -> JobHandle:
    """Submits a job whose tasks run, and records it in the history."""
    operation = trial.history.invoke("tasks", "submit", name, (options.get("array", 1), True))
    options.setdefault("cwd", str(trial.directory))
    job = client.command(argv, name=name, **options)
    trial.history.complete(operation, True)
    return job


@contextmanager
def hiding(trial: Trial, tasks: int) -> Iterator[HidingTasks]:
    """Runs hiding tasks meanwhile; at the end the attempts of each task are compared."""
    running = HidingTasks(trial, tasks)
    try:
        yield running
    finally:
        running.flag.touch()
    runs = task_log.runs(task_log.read(running.log))
    broken = task_log.overlaps(runs)
    trial.report.overlaps += len(broken)
    trial.report.violations += broken
    gaps = task_log.gaps_s(runs)
    trial.require(gaps, "no task was moved: the fault was none")
    if gaps:
        running.smallest_gap_s = min(gaps)
        trial.note(f"{len(gaps)} attempts were moved, smallest gap {min(gaps):.2f} s")


def is_up(trial: Trial, host: str) -> bool:
    """Returns whether the host is up for the cluster."""
    with trial.cluster.client() as client:
        return any(view.name == host and view.state == "up" for view in client.hosts())


def back(trial: Trial, host: str, since_s: float) -> None:
    """Waits until a host is up again, and reports how long that took."""
    wait_until(lambda: is_up(trial, host), within_s=30, what=f"{host} is up again", every_s=0.05)
    trial.expect(f"{host} back", time.monotonic() - since_s, BACK_WITHIN_S)


@scenario("F14", "disconnect an agent", short={"times": 1}, whole={"times": 50}, agents=3, settings=SETTINGS)
def cut_agent_off(trial: Trial, times: int) -> None:
    """The agent reaches no master. Its tasks must be dead before they start elsewhere."""
    trial.begin()
    with hiding(trial, tasks=4) as running:
        for _ in range(times):
            host = running.busiest()
            cut_s = time.monotonic()
            trial.network.cut(host, trial.cluster.masters)
            trial.guarantee("its trees dead", running.dead(host, cut_s, STOP_WITHIN_S), STOP_WITHIN_S)
            trial.expect("all run elsewhere", running.moved(cut_s), MOVED_WITHIN_S)
            healed_s = time.monotonic()
            trial.network.heal()
            back(trial, host, healed_s)
    smallest = running.smallest_gap_s
    trial.require(smallest >= LEAST_GAP_S, f"a task was moved only {smallest:.2f} s after its last sign of life")


@scenario("F15", "freeze an agent (SIGSTOP) past its lease", short={"times": 1}, whole={"times": 20}, agents=3,
          settings=SETTINGS)  # fmt: skip
def freeze_agent(trial: Trial, times: int) -> None:
    """The agent is frozen with unsent results, and reports these long after its tasks have moved to other hosts."""
    trial.begin()
    with hiding(trial, tasks=3) as running:  # Even if one host gets them all, it has a slot for one more.
        for number in range(times):
            host = running.busiest()
            with trial.cluster.client() as client:
                # This task ends while its agent is frozen, so the agent may report it after its lease.
                stale = submit(trial, client, f"stale-{number}", ["sleep", "0.4"], on_host=host)
                wait_until(
                    lambda job=stale: job.tasks()[0].state,  # type: ignore[misc]
                    lambda state: state in ("assigned", "running"),
                    within_s=5,
                    what="the task that will be stale has a host",
                )
                frozen_s = time.monotonic()
                trial.cluster.signal(signal.SIGSTOP, host)
                trial.guarantee("its trees dead", running.dead(host, frozen_s, STOP_WITHIN_S), STOP_WITHIN_S)
                trial.expect("all run elsewhere", running.moved(frozen_s), MOVED_WITHIN_S)
                trial.cluster.signal(signal.SIGCONT, host)
                back(trial, host, time.monotonic())
                task = wait_until(
                    lambda job=stale: job.tasks()[0],  # type: ignore[misc]
                    lambda seen: seen.state == "succeeded",
                    within_s=20,
                    what="the task that was stale ran again",
                )
            words = [attempt.state for attempt in task.attempts]
            trial.require(task.attempt > 1, f"the result of a lost attempt was taken: attempts {words}")


@scenario("F16", "SIGKILL agents whose tasks have hidden processes", short={"times": 2}, whole={"times": 25}, agents=3,
          settings=SETTINGS)  # fmt: skip
def kill_agent(trial: Trial, times: int) -> None:
    """No process of a task may survive its agent, and the tasks move at once, without waiting for the lease."""
    trial.begin()
    killed = 0
    with hiding(trial, tasks=4) as running:
        for _ in range(times):
            host = running.busiest()
            killed += len(running.on(host))
            killed_s = time.monotonic()
            trial.cluster.kill(host)
            trial.guarantee("its trees dead", running.dead(host, killed_s, SURVIVE_S), SURVIVE_S)
            trial.expect("all run elsewhere", running.moved(killed_s), MOVED_WITHIN_S)
            trial.cluster.start(host)
            back(trial, host, time.monotonic())
    trial.note(f"{killed} processes of killed agents")


@scenario("F27", "clocks whose rate is off by 5 %", short={"times": 1}, whole={"times": 10}, agents=3,
          needs=("faketime",), settings={"lease_s": 2.0})  # fmt: skip
def wrong_rates(trial: Trial, times: int) -> None:
    """The agents' clocks are slow and the masters' fast: the worst case that the default margin allows."""
    rate: Callable[[float], dict[str, str]] = lambda factor: {  # noqa: E731
        "LD_PRELOAD": str(faketime_library()),
        "FAKETIME": f"+0 x{factor:g}",
    }
    for name in trial.cluster.masters:
        trial.cluster.environ[name] = rate(1.05)
    for name in trial.cluster.agents:
        trial.cluster.environ[name] = rate(0.95)
    trial.begin()
    with hiding(trial, tasks=4) as running:
        for _ in range(times):
            host = running.busiest()
            cut_s = time.monotonic()
            trial.network.cut(host, trial.cluster.masters)
            trial.guarantee("its trees dead", running.dead(host, cut_s, 2.0), 2.0 / 0.95 + 0.5)
            running.moved(cut_s)
            trial.network.heal()
            back(trial, host, time.monotonic())
