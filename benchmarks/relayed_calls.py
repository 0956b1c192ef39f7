#!/usr/bin/env python3
"""Calls with `durable=False` from a client that cannot reach the hosts, beside the direct way and Ray.

    benchmarks/relayed_calls.py        as root; about a minute

Makes `.venv-peers` with the peers. Each machine is a network namespace, and a firewall keeps the client from the hosts.
"""

from __future__ import annotations

import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from local_ray import local_ray
from python_peers import SLOTS, enter_environment, timed
from rows import print_row

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

CALLS, RESULT_BYTES, DOWNLOADS = 1000, 100_000_000, 3


def median_ms(call: Callable[[], object]) -> float:
    """Returns the time of one call, after as many again to warm up."""
    return 1e3 * statistics.median([timed(call) for _ in range(2 * CALLS)][CALLS:])


def on_depalma(client: Any) -> tuple[float, float, float]:
    """Returns the milliseconds of a call, the MB/s of a download, and the milliseconds of a call beside that."""
    with client, client.executor(durable=False) as executor, ThreadPoolExecutor(1) as reader:

        def call() -> None:
            executor.submit(abs, -1).result()

        alone_ms, rates, beside_s = median_ms(call), [], []
        future = executor.submit(os.urandom, RESULT_BYTES)
        for has_calls in DOWNLOADS * [False] + [True]:
            future = executor.submit(bytes, future)  # A future downloads its value once.
            future.exception()
            call()
            reading = reader.submit(timed, future.result)
            while has_calls and not reading.done():
                beside_s.append(timed(call))
                time.sleep(0.002)
            rates.append(RESULT_BYTES / 1e6 / reading.result())
    return alone_ms, statistics.median(rates[:DOWNLOADS]), 1e3 * statistics.median(beside_s)


def measure() -> None:
    from chaos.network import Network
    from tests.support.separate_hosts import separate_hosts

    with Network([]), local_ray(SLOTS) as ray:
        remote = partial(ray.remote(lambda number: abs(number)).remote, -1)
        ray_ms = median_ms(lambda: ray.get(remote()))
    with tempfile.TemporaryDirectory() as directory, separate_hosts(Path(directory), hosts=1) as lab:
        relayed = on_depalma(lab.client())
        lab.network.heal()
        direct = on_depalma(lab.client())
    way = "`durable=False` through the leader"
    print_row(f"one call at a time, {way}", "ms", relayed[0], {"Ray": ray_ms, "directly": direct[0]})
    print_row(f"reading a value of 100 MB, {way}", "MB/s", relayed[1], {"directly": direct[1]})
    print_row(f"one call beside such a read, {way}", "ms", relayed[2], {"directly": direct[2]})


if __name__ == "__main__":
    enter_environment()
    measure()
