#!/usr/bin/env python3
"""Calls that carry data or depend on each other, on Depalma (three masters, two slots), Ray and Dask.

    benchmarks/data_flow.py
    benchmarks/data_flow.py --only tree --arrays 64 --hosts 1 --rounds 3

Makes `.venv-peers` with the peers. Each system runs by itself, so that it does not pay for the idle processes of the
others. Ray has one node, whose workers share its memory. Depalma's two hosts send each other data over TLS, as two
machines would; `--hosts 1` is the setup that equals Ray's.
"""

from __future__ import annotations

import argparse
import logging
import os
import random
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from operator import methodcaller
from typing import Any, NamedTuple

from cost import Cost, cost_of, median_cost, print_costs
from local_ray import local_ray
from python_peers import SLOTS, enter_environment

ARRAY_BYTES = 16_000_000
RESULT_BYTES = 200_000_000
CHAIN = 500
CALLS = 2000


class System(NamedTuple):
    """How a system is given a call, and asked for the value of its future."""

    submit: Callable[..., Any]
    get: Callable[[Any], Any] = methodcaller("result")
    daemons: tuple[int, ...] = ()  #: the ids of its processes that may not descend from this one


def make(size_bytes: int, start: int) -> Any:
    """Returns an array in which nothing repeats, since a store might keep equal parts once."""
    import numpy

    return numpy.arange(start, start + size_bytes // 8)


def add(one: Any, other: Any) -> Any:
    return one + other


def first(array: Any) -> int:
    return int(array[0])


def tree(arrays: int, system: System) -> None:
    starts = [random.getrandbits(48) for _ in range(arrays)]
    futures = [system.submit(make, ARRAY_BYTES, start) for start in starts]
    while len(futures) > 1:
        futures.append(system.submit(add, futures.pop(0), futures.pop(0)))
    assert system.get(system.submit(first, futures[0])) == sum(starts)


def large_result(system: System) -> None:
    assert system.get(system.submit(make, RESULT_BYTES, random.getrandbits(48))).nbytes == RESULT_BYTES


def chain(system: System) -> None:
    future = 0
    for _ in range(CHAIN):
        future = system.submit(add, future, 1)
    assert system.get(future) == CHAIN


def single_calls(system: System) -> None:
    futures = [system.submit(add, number, 0) for number in range(CALLS)]
    assert [system.get(future) for future in futures] == list(range(CALLS))


def write_twice(files: int, size_bytes: int) -> Cost:
    """Returns the cost of two synced copies of so many files."""
    data = make(size_bytes, 0)
    with tempfile.TemporaryDirectory() as directory:

        def write() -> None:
            for number in range(2 * files):
                with open(f"{directory}/{number}", "wb") as file:
                    file.write(data)
                    file.flush()
                    os.fsync(file.fileno())

        return cost_of(write)


@contextmanager
def on_depalma(hosts: int, *, durable: bool) -> Iterator[System]:
    from depalma import LocalCluster

    with LocalCluster(masters=3, agents=hosts, slots=SLOTS // hosts) as cluster, cluster.client() as client:
        submit = client.submit if durable else client.executor(durable=False).submit
        yield System(submit, daemons=tuple(entry.pid for entry in cluster.processes))


@contextmanager
def on_ray() -> Iterator[System]:
    with local_ray(SLOTS) as ray:
        remote = cache(ray.remote)
        yield System(lambda function, *arguments: remote(function).remote(*arguments), ray.get)


@contextmanager
def on_dask() -> Iterator[System]:
    import distributed

    with distributed.Client(
        n_workers=SLOTS, threads_per_worker=1, dashboard_address=None, host="127.0.0.1", silence_logs=logging.CRITICAL
    ) as client:
        yield System(partial(client.submit, pure=False))


class Work(NamedTuple):
    """What is measured. Depalma does it both durable and not."""

    words: str
    run: Callable[[System], None]
    large_results: int = 0
    result_bytes: int = 0  #: of each


def measure(system: System, works: list[Work], rounds: int) -> dict[Work, Cost]:
    tree(2 * SLOTS, system)  # starts the workers, and has them import numpy
    return {
        work: median_cost(cost_of(partial(work.run, system), system.daemons) for _ in range(rounds)) for work in works
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=("calls", "chain", "result", "tree"))
    parser.add_argument("--arrays", type=int, default=32, help="how many the tree sums")
    parser.add_argument("--hosts", type=int, default=2, choices=(1, 2), help="how many share Depalma's two slots")
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args()
    enter_environment()
    by_name = {
        "calls": Work(f"{CALLS:,} × `client.submit`, until all results are there", single_calls),
        "chain": Work(f"a chain of {CHAIN} calls, by futures", chain),
        "result": Work("one result of 200 MB", large_result, 1, RESULT_BYTES),
        "tree": Work(
            f"sum {options.arrays} arrays of 16 MB in a tree on {'two hosts' if options.hosts == 2 else 'one host'}",
            partial(tree, options.arrays),
            2 * options.arrays - 1,
            ARRAY_BYTES,
        ),
    }
    works = [by_name[name] for name in options.only or by_name]
    with on_ray() as system:
        ray = measure(system, works, options.rounds)
    with on_dask() as system:
        dask = measure(system, works, options.rounds)
    with on_depalma(options.hosts, durable=False) as system:
        direct = measure(system, works, options.rounds)
    with on_depalma(options.hosts, durable=True) as system:
        durable = measure(system, works, options.rounds)
    for work in works:
        peers = {"Ray": ray[work], "Dask": dask[work]}
        print_costs(f"{work.words}, `durable=False`", work.large_results * work.result_bytes, direct[work], peers)
        if size_bytes := work.large_results * work.result_bytes:
            disk = median_cost(write_twice(work.large_results, work.result_bytes) for _ in range(options.rounds))
            print_costs(f"{work.words}, durable", size_bytes, durable[work], {"writing and syncing it twice": disk})
        else:
            print_costs(work.words, 0, durable[work], peers)


if __name__ == "__main__":
    main()
