"""What 10,000 reports a second cost the task that makes them, its agent and the leader.

`python benchmarks/reports.py [SECONDS]` runs the same loop with and without reports, for so long in each round.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import os
import statistics
import sys
import time
from typing import NamedTuple

import psutil
from rows import print_row

import depalma
from depalma import Client, LocalCluster

RATE = 10_000
ROUNDS = 3
WAYS = {"none": "without reports", "python": "depalma.report", "descriptor": "lines on descriptor 3"}


class Cost(NamedTuple):
    task_s: float
    agent_percent: float
    leader_percent: float


def loop(way: str, steps: int, size: int) -> float:
    """Runs in the task, and returns the time that the steps took."""
    began_s = time.perf_counter()
    for step in range(1, steps + 1):
        loss = sum(range(size)) / step
        if way == "python":
            depalma.report(progress=step / steps, loss=loss)
        elif way == "descriptor":
            os.write(3, b"progress=%g loss=%g\n" % (step / steps, loss))
    return time.perf_counter() - began_s


def cpu_s(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def measure(cluster: LocalCluster, client: Client, way: str, steps: int, size: int) -> Cost:
    daemons = {entry.role: psutil.Process(entry.pid) for entry in cluster.processes}
    agent, leader = [daemons["agent"], *daemons["agent"].children()], [daemons["master"]]
    agent_s, leader_s = cpu_s(agent), cpu_s(leader)
    job = client.command([sys.executable, os.path.abspath(__file__), way, str(steps), str(size)]).wait()
    agent_s, leader_s = cpu_s(agent) - agent_s, cpu_s(leader) - leader_s
    assert way == "none" or job.reports()[0].progress.values["progress"] == 1
    task_s = float(job.logs())
    return Cost(task_s, 100 * agent_s / task_s, 100 * leader_s / task_s)


def main(seconds: float) -> None:
    item_s = min(loop("none", 200, 5000) for _ in range(5)) / (200 * 5000)
    steps, size = int(seconds * RATE), int(1 / RATE / item_s)
    with LocalCluster(masters=1, agents=1, slots=1) as cluster, cluster.client() as client:
        rounds = [{way: measure(cluster, client, way, steps, size) for way in WAYS} for _ in range(ROUNDS)]
    medians = {way: Cost(*map(statistics.median, zip(*(each[way] for each in rounds), strict=True))) for way in WAYS}
    for field, work, unit in (
        ("task_s", f"a loop of {steps:,} steps that reports in each", "s"),
        ("agent_percent", "its agent and monitor meanwhile", "% of a CPU"),
        ("leader_percent", "its leader meanwhile", "% of a CPU"),
    ):
        others = {WAYS[way]: getattr(medians[way], field) for way in ("descriptor", "none")}
        print_row(work, unit, getattr(medians["python"], field), others)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        print(loop(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
    else:
        main(float(sys.argv[1]) if len(sys.argv) > 1 else 4.0)
