#!/usr/bin/env python3
"""How often each process handles the bytes of a large result, on each way that a result can take.

    benchmarks/passes.py
    benchmarks/passes.py --megabytes 16 --rounds 20

Prints a table, with a line for each process that takes part in a step. `reads` and `writes` are the bytes that it has
copied from and to files (/proc/PID/io), in multiples of the result's size; those of a client include its TLS sockets.
Hashing, encrypting and reading through a map copy nothing, and show only in the processor time and the page faults.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from operator import methodcaller, sub
from pathlib import Path
from statistics import median
from typing import NamedTuple

import numpy
import psutil

from depalma import LocalCluster


class Use(NamedTuple):
    """What a process has used."""

    read_bytes: float
    written_bytes: float
    user_s: float
    system_s: float
    page_faults: float


def use_of(process: psutil.Process) -> Use:
    io, times = process.io_counters(), process.cpu_times()
    page_faults = int(Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[7])
    return Use(io.read_chars, io.write_chars, times.user, times.system, page_faults)


class Meter:
    """Collects, for each step, its times and what each process has used in it."""

    def __init__(self, processes: dict[str, psutil.Process]) -> None:
        self._processes = processes
        self._took_s: dict[str, list[float]] = defaultdict(list)
        self._uses: dict[str, dict[str, list[Use]]] = defaultdict(lambda: defaultdict(list))

    @contextmanager
    def step(self, words: str) -> Iterator[None]:
        before, began_s = {name: use_of(each) for name, each in self._processes.items()}, time.perf_counter()
        yield
        self._took_s[words].append(time.perf_counter() - began_s)
        for name, process in self._processes.items():
            self._uses[words][name].append(Use(*map(sub, use_of(process), before[name], strict=True)))

    def print(self, size_bytes: int) -> None:
        print(f"{'':24}{'reads':>8}{'writes':>8}{'user s/GB':>11}{'system s/GB':>13}{'faults/MB':>11}")
        for words, took_s in self._took_s.items():
            print(f"{words}: {median(took_s):.3f} s")
            for name, uses in self._uses[words].items():
                use = Use(*(sum(column) / len(uses) / size_bytes for column in zip(*uses, strict=True)))
                if max(use.read_bytes, use.written_bytes, (use.user_s + use.system_s) * 1e9) >= 0.1:
                    print(
                        f"    {name:20}{use.read_bytes:8.1f}{use.written_bytes:8.1f}{use.user_s * 1e9:11.2f}"
                        f"{use.system_s * 1e9:13.2f}{use.page_faults * 1e6:11.1f}"
                    )


def make(size_bytes: int, start: int) -> numpy.ndarray:
    """Returns an array in which nothing repeats."""
    return numpy.arange(start, start + size_bytes // 8)


def own_pid() -> int:
    return psutil.Process().pid


def wait_until(condition: Callable[[], bool]) -> None:
    while not condition():
        time.sleep(0.05)


def follow_results(meter: Meter, cluster: LocalCluster, executors: list[Executor], size_bytes: int) -> None:
    """Takes one result that is not durable, and one that is, along all their ways."""
    here, there, durable = executors
    with meter.step("a call makes it, `durable=False`"):
        future = here.submit(make, size_bytes, random.getrandbits(48))
        future.exception()
    with meter.step("a call on the same host sums it"):
        here.submit(methodcaller("sum"), future).result()
    with meter.step("a call on another host sums it"):
        there.submit(methodcaller("sum"), future).result()
    with meter.step("the client gets it"):
        future.result()

    def copies_on_masters() -> int:
        masters = [Path(entry.dir) for entry in cluster.processes if entry.role == "master"]
        files = [path.with_suffix("") for master in masters for path in master.rglob("*.manifest")]
        return sum(file.exists() and file.stat().st_size >= size_bytes for file in files)

    wanted = copies_on_masters() + 3
    with meter.step("a call makes it, durable on two hosts"):
        # As an argument of another call, the result is not downloaded.
        durable.submit(len, durable.submit(make, size_bytes, random.getrandbits(48))).result()
    with meter.step("three masters catch up, after a pause"):
        wait_until(lambda: copies_on_masters() >= wanted)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with LocalCluster(masters=3, agents=2, slots=1) as cluster, cluster.client() as client:
        first, second = (entry.id for entry in cluster.processes if entry.role == "agent")
        executors = [
            client.executor(on_host=first, durable=False),
            client.executor(on_host=second, durable=False),
            client.executor(on_host=first),
        ]
        processes = {"client": psutil.Process()}
        for number, executor in enumerate(executors, 1):
            executor.submit(make, 8, 0).result()
            if (worker := psutil.Process(executor.submit(own_pid).result())) not in processes.values():
                processes[f"worker {number}"] = worker
        for entry in cluster.processes:
            role = "leader" if entry.id == cluster.leader() else entry.role
            processes[f"{role} {entry.id}"] = psutil.Process(entry.pid)
        meter = Meter(processes)
        for _ in range(options.rounds):
            follow_results(meter, cluster, executors, options.megabytes * 10**6)
        meter.print(options.megabytes * 10**6)


if __name__ == "__main__":
    main()
