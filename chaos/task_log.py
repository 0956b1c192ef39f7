"""Tasks of fault tests log when they run; this module reads the log and checks it against the cluster's records.

Each line is `WORD TASK ATTEMPT PID SECONDS`, with the time since boot, which all namespaces share. The words: `start`
and `stop` of the main process, `born` of a child that it leaves behind, `alive`, and `held`: the task's lock was still
held by a process of an earlier attempt. A line may end with the attempt's fence, which is the number of the command
that has assigned it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

from depalma.model import TaskView

#: resolution of the kernel's clock, /proc/uptime
RESOLUTION_S = 0.01
_SCRIPT = """\
say() {
    read up _ </proc/uptime
    echo "$1 $DEPALMA_JOB_ID.$DEPALMA_TASK_INDEX $DEPALMA_ATTEMPT $$ $up $DEPALMA_FENCE" >>"$0"
}
say start
for i in 1 2 3 4; do sleep 0.05; say alive; done
say stop
"""


@dataclass(frozen=True, slots=True)
class Entry:
    """One line of the log."""

    word: str
    task: str
    attempt: int
    pid: int
    at_s: float
    fence: int = 0


@dataclass(frozen=True, slots=True)
class Run:
    """One attempt, from the first to the last entry of any of its processes."""

    task: str
    attempt: int
    began_s: float
    ended_s: float

    @property
    def job(self) -> int:
        """The job's id."""
        return int(self.task.partition(".")[0])


def command(log: Path) -> list[str]:
    """Returns a command that runs for about 0.2 s and writes to the log."""
    return ["/bin/sh", "-c", _SCRIPT, str(log)]


def read(log: Path) -> list[Entry]:
    """Reads a log, without lines that were cut by a kill."""
    lines = [line.split() for line in log.read_text().splitlines()] if log.exists() else []
    whole = (one for one in lines if len(one) in (5, 6))
    return [Entry(one[0], one[1], int(one[2]), int(one[3]), float(one[4]), *map(int, one[5:])) for one in whole]


def set_apart(entries: Iterable[Entry], lost_commands: range) -> list[Entry]:
    """Gives negative numbers to the attempts that lost commands have assigned.

    A recovered cluster knows nothing of these attempts and uses their numbers again. They still must not overlap.
    """
    return [replace(entry, attempt=-entry.attempt) if entry.fence in lost_commands else entry for entry in entries]


def runs(entries: Iterable[Entry]) -> list[Run]:
    """Returns the attempts that ran."""
    found: dict[tuple[str, int], Run] = {}
    for entry in entries:
        run = found.get((entry.task, entry.attempt)) or Run(entry.task, entry.attempt, entry.at_s, entry.at_s)
        began_s, ended_s = min(run.began_s, entry.at_s), max(run.ended_s, entry.at_s)
        found[entry.task, entry.attempt] = replace(run, began_s=began_s, ended_s=ended_s)
    return list(found.values())


def overlaps(found: Iterable[Run]) -> list[str]:
    """I3: attempts of one task that ran at the same time."""
    return [
        f"I3: {earlier} and {later}"
        for of_task in _by_task(found, lambda run: run.began_s)
        for i, earlier in enumerate(of_task)
        for later in of_task[i + 1 :]
        if later.began_s < earlier.ended_s - RESOLUTION_S
    ]


def repeated(entries: Sequence[Entry]) -> list[str]:
    """I3: attempts that began while an earlier one held the task's lock, or that began twice."""
    held = {(entry.task, entry.attempt) for entry in entries if entry.word == "held"}
    starts = Counter((entry.task, entry.attempt) for entry in entries if entry.word == "start")
    return [f"I3: attempt {number} of {task} began while an earlier one lived" for task, number in sorted(held)] + [
        f"I3: attempt {number} of {task} began {count} times" for (task, number), count in starts.items() if count > 1
    ]


def gaps_s(found: Iterable[Run]) -> list[float]:
    """Returns the seconds between consecutive attempts of each task."""
    return [
        later.began_s - earlier.ended_s
        for of_task in _by_task(found, lambda run: run.attempt)
        for earlier, later in pairwise(of_task)
    ]


def misrecorded(entries: Sequence[Entry], tasks: Sequence[TaskView], once: set[int]) -> list[str]:
    """I2, I4: each task must have one recorded success, by its newest attempt, which ran to its end. Tasks of the jobs
    in `once` are not restartable: they may be lost instead."""
    stopped = {(entry.task, entry.attempt) for entry in entries if entry.word == "stop"}
    began: dict[str, set[int]] = {}
    for entry in entries:
        began.setdefault(entry.task, set()).add(entry.attempt)
    broken = []
    for task in tasks:
        ran, successes = began.get(task.id, set()), [one.number for one in task.attempts if one.state == "succeeded"]
        if task.job in once and len(ran) > 1:
            broken.append(f"I3: {task.id} may run once and ran {len(ran)} times")
        if task.job in once and task.state == "lost":
            continue
        if task.state != "succeeded" or successes != [task.attempt]:
            broken.append(f"I2: {task.id} is {task.state} at attempt {task.attempt}, successes: {successes}")
        elif (task.id, task.attempt) not in stopped:
            broken.append(f"I2: {task.id} succeeded with attempt {task.attempt}, which did not run to its end")
        elif max(ran) > task.attempt:
            broken.append(f"I4: {task.id} succeeded with attempt {task.attempt}, but attempt {max(ran)} ran")
    unknown = began.keys() - {task.id for task in tasks}
    return broken + [f"I1: {task} ran, but there is no such task" for task in sorted(unknown)]


def outlived_s(found: Iterable[Run], tasks: Sequence[TaskView], boot_at: float) -> dict[str, float]:
    """Returns for how many seconds attempts ran after their recorded end. `boot_at`: when the machine started, by the
    wall clock that the records use."""
    ends = {
        (task.id, one.number): one.finished_at - boot_at
        for task in tasks
        for one in task.attempts
        if one.finished_at is not None
    }
    late = {
        f"attempt {run.attempt} of {run.task}": run.ended_s - ends[run.task, run.attempt]
        for run in found
        if (run.task, run.attempt) in ends
    }
    return {what: seconds for what, seconds in late.items() if seconds > RESOLUTION_S}


def _by_task(found: Iterable[Run], order: Callable[[Run], float]) -> Iterable[list[Run]]:
    by_task: dict[str, list[Run]] = {}
    for run in sorted(found, key=order):
        by_task.setdefault(run.task, []).append(run)
    return by_task.values()
