#!/usr/bin/env python3
"""What a task with `isolate=True` costs, with and without `preload`, beside a call in a warm worker.

    benchmarks/isolated_tasks.py                  a task that imports nothing, and tasks that import two libraries
    benchmarks/isolated_tasks.py --module torch

One host with one slot. The ways take turns, and each figure is the median of the rounds' time for a task.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import statistics
import time

from rows import print_row

from depalma import Executor, LocalCluster

ROUNDS = 5
TASKS = 5


def work(module: str) -> None:
    __import__(module)


def task_ms(executor: Executor, module: str) -> float:
    """Returns the time of a task, once the worker has started."""
    executor.submit(work, module).result()
    began_s = time.perf_counter()
    list(executor.map(work, [module] * TASKS))
    return 1000 * (time.perf_counter() - began_s) / TASKS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--module", action="append", help="what the tasks import (default: sys, numpy, sklearn.tree)")
    modules = parser.parse_args().module or ["sys", "numpy", "sklearn.tree"]
    with LocalCluster(masters=1, agents=1, slots=1) as cluster, cluster.client() as client:
        for module in modules:
            ways = {
                "with `preload`": {"isolate": True, "preload": module},
                "without `preload`": {"isolate": True},
                "not isolated": {},
            }
            times_ms: dict[str, list[float]] = {way: [] for way in ways}
            for _ in range(ROUNDS):
                for way, options in ways.items():
                    with client.executor(**options) as executor:
                        times_ms[way].append(task_ms(executor, module))
            medians = {way: statistics.median(each) for way, each in times_ms.items()}
            title = f"an isolated task that imports `{module}`, with `preload`"
            print_row(title, "ms", medians.pop("with `preload`"), medians)


if __name__ == "__main__":
    main()
