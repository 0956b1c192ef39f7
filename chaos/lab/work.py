"""Steady work for a lab, checked as it goes. Its tasks sleep: hundreds of hosts share the processors."""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from chaos.lab.ledger import Ledger
from depalma.agent.monitor.clock import boottime
from depalma.client.client import Client
from depalma.client.jobs.handles import JobHandle
from depalma.model import FINAL_STATES, TaskView

#: how long the tasks of a job take, in leases
LEASES = (0, 0, 0.05, 0.5, 1, 1, 2, 2, 3, 3, 4, 4, 4, 5, 5, 6)
#: one job in this many is not restartable
ONCE_EVERY = 8
#: All processes of an attempt hold its lock. One task in four ignores SIGTERM and leaves a daemon behind.
_SCRIPT = """\
say() { read up _ </proc/uptime; echo "$1 $task $DEPALMA_ATTEMPT $host $up $2" >>"$0/work-log"; }
read host </proc/sys/kernel/hostname
task=$DEPALMA_JOB_ID.$DEPALMA_TASK_INDEX
own=$0/locks/$task-$DEPALMA_ATTEMPT
say start
exec 9>>"$own"
flock 9
other=1
while [ $other -lt $DEPALMA_ATTEMPT ]; do
  flock -sn -E 77 "$0/locks/$task-$other" true
  [ $? != 77 ] || say held $other
  other=$((other + 1))
done
if [ $((DEPALMA_TASK_INDEX % 4)) = 3 ]; then trap '' TERM; (setsid sleep 9999 &); fi
shift $DEPALMA_TASK_INDEX
left=$((WORK_ENDS_S - ${up%.*}))
[ ${1%.*} -lt $left ] || set -- $((left > 0 ? left : 0))
sleep $1 && echo "$task" && say stop
"""


class SteadyWork:
    """Submits jobs, and follows each until it has ended. No task sleeps beyond `ends_s` (since boot)."""

    def __init__(self, client: Client, ledger: Ledger, directory: Path, ends_s: float) -> None:
        self._env = {"WORK_ENDS_S": f"{ends_s:.0f}"}
        self.jobs: dict[int, JobHandle] = {}
        self.ended: dict[int, list[TaskView]] = {}
        self.live = 0  #: tasks that have not ended
        self._client = client
        self._ledger = ledger
        self._directory = directory
        self._takes_s: dict[int, list[float]] = {}  #: of the jobs that have not ended
        self._once: set[int] = set()
        self._read_bytes = 0
        (directory / "locks").mkdir()
        (directory / "work-log").touch()

    def fill(self, tasks: int, lease_s: float) -> None:
        """Submits jobs until so many tasks wait or run."""
        while self.live < tasks:
            takes_s = [leases * lease_s for leases in LEASES]
            self.submit(takes_s, restartable=len(self.jobs) % ONCE_EVERY != 1)

    def submit(self, takes_s: list[float], *, restartable: bool = True, **options: Any) -> None:
        """Submits a job whose tasks take these times."""
        argv = ["/bin/sh", "-c", _SCRIPT, str(self._directory), *(f"{each:.2f}" for each in takes_s)]
        name = f"work-{len(self.jobs)}"
        job = self._client.command(
            argv, name=name, env=self._env, array=len(takes_s), restartable=restartable, **options
        )
        assert job.id not in self.jobs, f"I1: job {job.id} was acknowledged, and its id is given again"
        self.jobs[job.id], self._takes_s[job.id] = job, takes_s
        self.live += len(takes_s)
        if not restartable:
            self._once.add(job.id)

    def check(self) -> Iterator[str]:
        """Yields the violations that can be seen now. Errors: DepalmaError, also if a job is unknown."""
        records = {job: list(self.jobs[job].tasks()) for job in self._takes_s}
        yield from self._read_log()  # after the records: what has ended has logged that
        self.live = sum(task.state not in FINAL_STATES for tasks in records.values() for task in tasks)
        for job, tasks in records.items():
            if len(tasks) != len(self._takes_s[job]):
                yield f"I1: job {job} has {len(tasks)} of its {len(self._takes_s[job])} tasks"
            for task, takes_s in zip(tasks, self._takes_s[job], strict=False):
                yield from self._ledger.stuck_task(task, takes_s, boottime())
            if all(task.state in FINAL_STATES for task in tasks):
                yield from self._ledger.ended(tasks, self._once)
                self.ended[job] = tasks
                del self._takes_s[job]
        for attempt in self._ledger.overslept:
            host, now_s = self._ledger.hosts[attempt], boottime()
            if self._lives(*attempt) and not self._ledger.is_asleep(host, now_s):
                yield f"I3: attempt {attempt[1]} of {attempt[0]} has moved, and lives on after {host} woke"

    def check_again(self) -> Iterator[str]:
        """Yields outcomes that are not what they were, and attempts of which something is left."""
        for job, before in self.ended.items():
            now = [(task.state, task.attempt) for task in self.jobs[job].tasks()]
            if now != [(task.state, task.attempt) for task in before]:
                yield f"I2: the outcomes of job {job} have changed"
            yield from self._ledger.ended(before, self._once)
        for (task, attempt), host in self._ledger.hosts.items():
            if int(task.partition(".")[0]) not in self.jobs:
                yield f"I10: {task} ran, which nobody has submitted"
            if self._lives(task, attempt):
                yield f"a process of attempt {attempt} of {task} is left on {host}"

    def _read_log(self) -> Iterator[str]:
        with (self._directory / "work-log").open("rb") as log:
            log.seek(self._read_bytes)
            for line in log:
                if not line.endswith(b"\n"):
                    return
                self._read_bytes += len(line)
                yield from self._ledger.logged(line.decode())

    def _lives(self, task: str, attempt: int) -> bool:
        with (self._directory / "locks" / f"{task}-{attempt}").open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False
