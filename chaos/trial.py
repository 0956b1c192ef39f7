"""One run of a scenario: a cluster under load with a fault, then repair and checks."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Any

from chaos import task_log
from chaos.cluster import ChaosCluster
from chaos.judge import Judge
from chaos.load import Caller, ClientLoad
from chaos.mounts import MountedFileSystems
from chaos.network import Network
from chaos.report import percentile
from chaos.sweep import sweep
from chaos.waiting import TooLate, wait_until
from chaos.watch import Watch
from depalma.errors import DepalmaError
from depalma.model import FINAL_STATES, JobView
from tests.support import client_promises
from tests.support.history import History, Operation
from tests.support.job_model import seen

#: with fewer operations a second before the fault the run is void
FLOOR = 100.0
PAGE = 5000
#: limit for the linearizability check
CHECK_S = 60.0


class Void(Exception):
    """The run says nothing: the load was too low before the fault, or the fault could not be made."""


class Trial(Judge):
    """A cluster under load. Use it as a context, at whose end the cluster must be repaired, and is checked."""

    cluster_type = ChaosCluster

    def __init__(
        self,
        scenario: str,
        title: str,
        directory: Path,
        *,
        seed: int,
        slack: float = 1.0,
        masters: int = 3,
        agents: int = 2,
        clients: int = 8,
        floor: float = FLOOR,
        load: dict[str, Any] | None = None,
        **cluster: Any,
    ) -> None:
        super().__init__(scenario, title, directory, seed=seed, slack=slack)
        self.history = History()
        self.mounts = MountedFileSystems(directory)
        self.network = Network([f"m{i + 1}" for i in range(masters)] + [f"h{i + 1}" for i in range(agents)])
        self._cluster_options: dict[str, Any] = {"masters": masters, "agents": agents, **cluster}
        self._load_options = {"clients": clients, **(load or {})}
        self._floor = floor / slack**2  # a busy machine slows both the clients and the masters
        self.task_log = directory / "task-log"
        #: jobs that are not part of the history
        self.foreign: set[int] = set()
        #: the numbers of the commands that a recovery has reported as lost
        self.lost_commands = range(0)
        self.cluster: ChaosCluster
        self.load: ClientLoad
        self.watch: Watch

    # ------------------------------------------------------------ start and end

    def __enter__(self) -> Trial:
        sweep()
        self.network.__enter__()
        try:
            self.cluster = self.cluster_type(self.network, self.directory, **self._cluster_options)
            self.watch = Watch(self.cluster)
            command = task_log.command(self.task_log) if self.cluster.agents else None
            options: dict[str, Any] = {"work": command, **self._load_options}
            self.load = ClientLoad(self.cluster.client, self.history, self.random, **options)
        except BaseException:
            self._close(failed=True)
            raise
        return self

    def begin(self) -> None:
        """Starts cluster and load; returns when operations are answered. Errors: Void."""
        self.cluster.start()
        self.cluster.wait_ready()
        self.watch.__enter__()
        self.load.start()
        self.wait_for_traffic()

    def wait_for_traffic(self, within_s: float = 60.0) -> None:
        """Returns when enough operations a second are answered. Errors: Void."""
        deadline = time.monotonic() + within_s
        while True:
            since_s = time.monotonic()
            time.sleep(1.0)
            rate = self.load.rate(since_s)
            if rate >= self._floor:
                return
            if time.monotonic() > deadline:
                raise Void(f"{rate:.0f} operations a second before the fault, at least {self._floor:.0f} are needed")

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> bool:
        judged = False
        try:
            if error is None:
                self._finish()
            judged = True
        except (TooLate, DepalmaError) as late:
            self.report.violations.append(f"{type(late).__name__}: {late}")
        finally:
            swallow = self._note(error)
            self._close(failed=not judged or error is not None or self.report.verdict != "pass")
        return swallow

    def _note(self, error: BaseException | None) -> bool:
        """Adds an error to the report; returns whether it should be suppressed."""
        if isinstance(error, Void):
            self.report.void = str(error)
            return True
        if isinstance(error, TooLate):
            self.report.violations.append(str(error))
            return True
        if error is not None and not self.report.violations:
            self.report.void = f"ended early by {type(error).__name__}"
        return False

    def _close(self, *, failed: bool) -> None:
        try:
            if hasattr(self, "load"):
                self.load.abandon()
                if self.watch.running:
                    self.watch.__exit__()
                self.cluster.stop()
        finally:
            self.network.__exit__()
            self.mounts.close(keep=failed)
            self.report.seconds = time.monotonic() - self._began_s
            self.report.operations = len(self.history.operations)
            if failed:
                self.history.save(self.directory / "history.jsonl")
                self.report.kept = str(self.directory)
                (self.directory / "report.txt").write_text("\n".join(self.report.lines()) + "\n")
            else:
                shutil.rmtree(self.directory, ignore_errors=True)

    # ------------------------------------------------------------ measurements

    def acknowledged(self, after_s: float, *, not_by: str = "") -> Operation | None:
        """Returns the first write that was acknowledged after that time by a master other than `not_by`; without
        `not_by`, the first one that also began after it."""
        recent = self.history.operations[-2000:]
        found = [
            one
            for one in client_promises.acknowledged(recent)
            if one.returned_s > after_s and (one.master != not_by if not_by else one.invoked_s >= after_s)
        ]
        return min(found, key=lambda one: one.returned_s, default=None)

    def failover(self, after_s: float, *, not_by: str, within_s: float = 60.0) -> float:
        """Waits until another master acknowledges a write; returns and records the seconds since the fault. Errors:
        TooLate."""
        first = wait_until(
            lambda: self.acknowledged(after_s, not_by=not_by), within_s=within_s, what="a write after the fault"
        )
        assert first is not None
        took_s = first.returned_s - after_s
        self.report.failovers_s.append(took_s)
        return took_s

    def next_started(self, after_s: float, *, not_by: str) -> float:
        """Waits until a task runs whose job another master has acknowledged; returns the seconds since the fault.
        Errors: TooLate."""

        def look() -> float:
            after = [one.job for one in list(self.load.works) if one.acknowledged_s > after_s and one.master != not_by]
            began = [run.began_s for run in task_log.runs(task_log.read(self.task_log)) if run.job in after]
            return min(began, default=0.0)

        return wait_until(look, within_s=60.0, what="a task that runs after the fault", every_s=0.02) - after_s

    def acknowledged_again(self, after_s: float, at_most_s: float) -> None:
        """Reports when a write that began after the fault was acknowledged, with its limit. Errors: TooLate."""
        first = wait_until(lambda: self.acknowledged(after_s), within_s=60.0, what="a write after the fault")
        assert first is not None
        self.expect("next write after the fault", first.returned_s - after_s, at_most_s)

    def latency(self, kind: str, since_s: float, until_s: float, percent: float) -> float:
        """Returns a percentile of the latency of operations that began in this time; open ones count until now."""
        now = time.monotonic()
        times = [
            min(one.returned_s, now) - one.invoked_s
            for one in list(self.history.operations)
            if one.kind == kind and since_s <= one.invoked_s <= until_s
        ]
        return percentile(times, percent) if times else float("inf")

    def run_for_writes(self, count: int) -> None:
        """Lets the load run until so many writes have begun and were acknowledged. Errors: TooLate."""
        before = len(self.history.operations)
        wait_until(
            lambda: len(client_promises.acknowledged(self.history.operations[before:])),
            lambda seen: seen >= count,
            within_s=60.0,
            what=f"{count} more writes",
        )

    def run_for(self, seconds: float) -> None:
        """Lets the load run for this time."""
        time.sleep(seconds)

    # ------------------------------------------------------------ checks

    def _finish(self) -> None:
        """Checks the repaired cluster: it must answer, have lost nothing, and have the same state on all masters."""
        self.report.leader_changes = max(0, len(self.watch.leaders) - 1)
        self.load.stop()
        self._last_operation()
        self._wait_for_work()
        self._compare_masters()
        self.watch.__exit__()
        jobs = self.read_jobs()
        self._judge(jobs)

    def _compare_masters(self) -> None:
        """Checks that all masters run and have the same state."""
        died = [name for name in self.cluster.masters if not self.cluster.running(name)]
        for name in died:
            daemon = self.cluster.daemons[name]
            last = daemon.last_lines(1)
            self.report.violations.append(f"{name} ended by itself with exit code {daemon.exit_code}: {last}")
        try:
            if not died:
                self.cluster.wait_same(30.0)
        except TooLate as late:
            self.report.violations.append(f"I8: {late}")

    def _last_operation(self) -> None:
        with self.cluster.client(deadline_s=15.0) as client:
            told = Caller("last", client, self.history, 15.0).submit("last-job", None)
        self.require(told is not None, "the last operation after healing did not succeed")

    def _wait_for_work(self) -> None:
        live = ",".join(state for state in ("queued", "assigned", "running", "blocked", "suspended"))
        with self.cluster.client(deadline_s=15.0) as client:
            try:
                wait_until(
                    lambda: [
                        f"{job.id} {job.state} {job.reason}" for job in client.jobs(state=live, all=True, limit=5)
                    ],
                    lambda left: not left,
                    within_s=60.0,
                    what="all jobs ended",
                    every_s=0.1,
                )
            except TooLate as late:
                self.report.violations.append(f"I9: {late}")

    def read_jobs(self) -> list[JobView]:
        """Reads all jobs but foreign ones, and adds these reads to the history."""
        with self.cluster.client(deadline_s=30.0) as client:
            before: int | None = None
            found: list[JobView] = []
            while True:
                began_s = time.monotonic()
                page = client.jobs(all=True, limit=PAGE, before=before)
                ended_s = time.monotonic()
                own = [job for job in page if job.id not in self.foreign]
                found += own
                self.history.operations += [
                    Operation("final", "read", job.name, None, began_s, ended_s, seen(job)) for job in own
                ]
                if len(page) < PAGE:
                    return found
                before = page[-1].id

    def _judge(self, jobs: list[JobView]) -> None:
        operations, report = self.history.operations, self.report
        report.acknowledged = len(client_promises.acknowledged(operations))
        report.unknown = sum(not one.known for one in operations)
        lost = client_promises.lost(operations, jobs)
        report.lost = len(lost)
        entries = task_log.set_apart(task_log.read(self.task_log), self.lost_commands)
        runs = task_log.runs(entries)
        overlaps = task_log.overlaps(runs) + task_log.repeated(entries)
        report.overlaps = len(overlaps)
        report.violations += lost + overlaps
        report.violations += client_promises.doubled(jobs)
        report.violations += client_promises.unfinished(operations, jobs)
        report.violations += client_promises.attempts_go_back(operations)
        report.violations += client_promises.index_goes_back(operations)
        began_s = time.monotonic()
        report.violations += client_promises.contradictions(operations)
        self.expect("search for an order that explains all answers", time.monotonic() - began_s, CHECK_S)
        report.violations += [f"I8: {fork}" for fork in self.watch.forks]
        report.violations += [f"two leaders of one term: {pair}" for pair in self.watch.double_leaders]
        self.note(f"{len(jobs)} jobs, {len(runs)} tasks ran, {_finals(jobs)} ended")


def _finals(jobs: Iterable[JobView]) -> int:
    return sum(job.state in FINAL_STATES for job in jobs)
