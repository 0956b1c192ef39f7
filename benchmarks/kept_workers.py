"""Warm calls with `gpus=` beside plain ones, on a host with two slots and two declared GPUs.

`python benchmarks/kept_workers.py` needs no real GPU: the calls do nothing, so only Depalma's own cost is measured.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import statistics
import time

from rows import print_row

from depalma import Executor, LocalCluster

ROUNDS = 3
MAPPED_CALLS = 5000
SINGLE_CALLS = 200


def load() -> None:
    global model
    model = 1


def predict(item: int) -> int:
    return item


WAYS = {
    "gpus": {"gpus": 1, "initializer": load},
    "with initializer, without GPU": {"initializer": load},
    "plain": {},
}


def measure(executor: Executor) -> tuple[float, float]:
    """Returns the milliseconds for a call of a map, and for one that is awaited alone."""
    list(executor.map(predict, range(1000)))
    began_s = time.perf_counter()
    assert list(executor.map(predict, range(MAPPED_CALLS))) == list(range(MAPPED_CALLS))
    mapped_s = time.perf_counter()
    for item in range(SINGLE_CALLS):
        executor.submit(predict, item).result()
    return 1000 * (mapped_s - began_s) / MAPPED_CALLS, 1000 * (time.perf_counter() - mapped_s) / SINGLE_CALLS


def main() -> None:
    times_ms: dict[str, list[tuple[float, float]]] = {way: [] for way in WAYS}
    with LocalCluster(masters=3, agents=1, slots=2) as cluster, cluster.client() as client:
        client.set_host(client.hosts()[0].name, gpus=2)
        for _ in range(ROUNDS):
            for way, options in WAYS.items():
                with client.executor(**options) as executor:
                    times_ms[way].append(measure(executor))
    for column, work in enumerate(("in a map", "awaited alone")):
        medians = {way: statistics.median(row[column] for row in rows) for way, rows in times_ms.items()}
        print_row(f"a warm call with `gpus=1` and an initializer, {work}", "ms", medians.pop("gpus"), medians)


if __name__ == "__main__":
    main()
