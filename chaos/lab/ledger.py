"""Compares what tasks logged, what the cluster says and which faults there were, while the run goes on. [pure]

Times are seconds since boot. Each check returns the violations that it finds.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from chaos import task_log
from chaos.lab.plan import SLEEPS
from depalma.model import FINAL_STATES, TaskView


@dataclass(slots=True)
class Outage:
    """A fault as it really happened."""

    kind: str
    began_s: float
    ended_s: float = math.inf


class Ledger:
    """`stuck_s`: how long nothing may happen. `wake_s`: how long moved tasks may live on a machine that wakes."""

    def __init__(self, stuck_s: float, wake_s: float) -> None:
        self.outages: dict[str, list[Outage]] = defaultdict(list)
        self.hosts: dict[tuple[str, int], str] = {}  #: where each attempt ran
        #: attempts that slept while a later one began
        self.overslept: set[tuple[str, int]] = set()
        self._stuck_s = stuck_s
        self._wake_s = wake_s
        self._entries: dict[str, list[task_log.Entry]] = defaultdict(list)
        self._unchanged: dict[str, tuple[object, float]] = {}

    def logged(self, line: str) -> list[str]:
        """Takes `WORD TASK ATTEMPT HOST SECONDS`. The word `held` is followed by another attempt, which lives."""
        word, task, number, host, at, *other = line.split()
        attempt, at_s = int(number), float(at)
        if word == "held":
            earlier, later = sorted((attempt, int(other[0])))
            where = self.hosts.get((task, earlier), "")
            if not self.is_asleep(where, at_s):
                return [f"I3: attempts {earlier} (on {where}) and {later} of {task} lived at once"]
            self.overslept.add((task, earlier))
            return []
        broken = []
        if word == "start" and (task, attempt) in self.hosts:
            broken.append(f"I3: attempt {attempt} of {task} began twice")
        if any(entry.attempt > attempt for entry in self._entries[task]) and not self.is_asleep(host, at_s):
            broken.append(f"I3: attempt {attempt} of {task} ran on {host} after a later one had begun")
        self.hosts[task, attempt] = host
        self._entries[task].append(task_log.Entry(word, task, attempt, 0, at_s))
        return broken

    def is_asleep(self, host: str, at_s: float) -> bool:
        """Returns whether a machine slept at that time, or had only just woken."""
        sleeps = (outage for outage in self.outages[host] if outage.kind in SLEEPS)
        return any(sleep.began_s <= at_s <= sleep.ended_s + self._wake_s for sleep in sleeps)

    def was_struck(self, host: str, since_s: float, until_s: float) -> bool:
        """Returns whether a host had a fault in that time."""
        return any(outage.began_s <= until_s and since_s <= outage.ended_s for outage in self.outages[host])

    def ended(self, tasks: Sequence[TaskView], once: set[int]) -> list[str]:
        """Checks the records of tasks that have ended against their logs."""
        return task_log.misrecorded([entry for task in tasks for entry in self._entries[task.id]], tasks, once)

    def stuck_task(self, task: TaskView, takes_s: float, now_s: float) -> list[str]:
        """Checks that a task gets on."""
        if task.state in FINAL_STATES:
            return []
        allowed_s = self._stuck_s + (takes_s if task.state == "running" else 0.0)
        if self._unchanged_s(task.id, (task.state, task.attempt), now_s) <= allowed_s:
            return []
        return [f"I9: attempt {task.attempt} of {task.id} is {task.state} for more than {allowed_s:.0f} s"]

    def stuck_hosts(self, states: Mapping[str, str], now_s: float) -> list[str]:
        """Checks that hosts come back after their faults."""
        return [
            f"I9: {host} is {state}, and has had no fault for {self._stuck_s:.0f} s"
            for host, state in states.items()
            if self._unchanged_s(host, state == "up", now_s) > self._stuck_s
            and state != "up"
            and not self.was_struck(host, now_s - self._stuck_s, now_s)
        ]

    def _unchanged_s(self, name: str, value: object, now_s: float) -> float:
        if name not in self._unchanged or self._unchanged[name][0] != value:
            self._unchanged[name] = (value, now_s)
        return now_s - self._unchanged[name][1]
