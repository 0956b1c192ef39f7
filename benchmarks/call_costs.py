#!/usr/bin/env python3
"""What a small call costs each process of a local cluster (three masters, two hosts of one slot).

    benchmarks/call_costs.py
    benchmarks/call_costs.py --only chain --rounds 9

Prints one JSON line for each kind of work, with the medians of its rounds for one call: the time, and for each kind of
process the processor time, how often it slept, and its writes to files. A master's writes are the syncs of its log.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from statistics import median

import psutil  # bin/quickstart makes a .venv with it

from depalma import Client, LocalCluster


def increment(number: int) -> int:
    return number + 1


def run_true(_: int) -> int:
    return subprocess.call(["/bin/true"])


def one_at_a_time(client: Client, calls: int) -> None:
    for number in range(calls):
        client.submit(increment, number).result()


def chain(client: Client, calls: int) -> None:
    future = client.submit(increment, 0)
    for _ in range(calls - 1):
        future = client.submit(increment, future)
    assert future.result() == calls


def loop(client: Client, calls: int) -> None:
    for future in [client.submit(increment, number) for number in range(calls)]:
        future.result()


def commands(client: Client, calls: int) -> None:
    list(client.map(run_true, range(calls)).results())


WORKS: dict[Callable[[Client, int], None], int] = {one_at_a_time: 300, chain: 500, loop: 2000, commands: 800}


def processes_of(cluster: LocalCluster) -> dict[psutil.Process, str]:
    """Returns the kind of each process that takes part."""
    kinds, leader = {psutil.Process(): "client"}, cluster.leader()
    for daemon in cluster.processes:
        process = psutil.Process(daemon.pid)
        kinds[process] = "leader" if daemon.id == leader else daemon.role.replace("master", "follower")
        kinds |= dict.fromkeys(process.children(recursive=True), "monitor")
        kinds |= {worker: "worker" for monitor in process.children() for worker in monitor.children()}
    return kinds


def totals(kinds: dict[psutil.Process, str]) -> Counter[tuple[str, str]]:
    """Returns each figure so far, by its name and the kind of process."""
    found: Counter[tuple[str, str]] = Counter()
    for process, kind in kinds.items():
        with suppress(psutil.NoSuchProcess, FileNotFoundError):
            found["writes", kind] += process.io_counters().write_count
            found["processor_us", kind] += round(1e6 * sum(process.cpu_times()[2:4]))  # its children that have ended
            for thread in process.threads():
                # The usual figures count in steps of 10 ms.
                nanoseconds = Path(f"/proc/{process.pid}/task/{thread.id}/schedstat").read_text().split()[0]
                found["processor_us", kind] += int(nanoseconds) // 1000
                found["sleeps", kind] += psutil.Process(thread.id).num_ctx_switches().voluntary
    return found


def measure(cluster: LocalCluster, work: Callable[[], None]) -> Counter[tuple[str, str]]:
    kinds = processes_of(cluster)
    before, began_s = totals(kinds), time.perf_counter()
    work()
    took_us = round(1e6 * (time.perf_counter() - began_s))
    time.sleep(0.15)  # Followers apply late.
    used = totals(kinds) - before
    used["processor_us", "all"] = sum(value for (figure, _), value in used.items() if figure == "processor_us")
    used["time_us", "all"] = took_us
    return used


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=[work.__name__ for work in WORKS])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with LocalCluster(3, 2, slots=1) as cluster, cluster.client() as client:
        commands(client, 100)  # Workers start.
        for work, calls in WORKS.items():
            if options.only and work.__name__ not in options.only:
                continue
            rounds = [measure(cluster, lambda: work(client, calls)) for _ in range(options.rounds)]  # noqa: B023
            line: dict[str, dict[str, float]] = {}
            for figure, kind in sorted(set().union(*rounds)):
                value = median(each[figure, kind] for each in rounds) / calls
                if value := round(value, None if figure.endswith("_us") else 2):
                    line.setdefault(figure, {})[kind] = value
            print(json.dumps({"work": work.__name__, **line}), flush=True)


if __name__ == "__main__":
    main()
