#!/usr/bin/env python3
"""Large values on Depalma and Dask where the network is the limit, as in a lab. Needs root.

    benchmarks/real_links.py
    benchmarks/real_links.py --hosts 16 --only results checkpoints

Every machine has a network namespace and a link of its own. Links and sizes are both a twelfth of gigabit Ethernet and
of a lab's sizes, so that two cores can play all machines. "The wire" is the least time that the links allow.

Run it with the Python of the `.venv` that bin/quickstart makes, after adding the extra `peers` to it.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy
from rows import print_row

from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.waiting import wait_until
from depalma import Client

MB = 1_000_000
LINK_BYTES_PER_S, LINK_QUEUE_S = 10 * MB, 0.05
RESULT_BYTES, SPREAD_BYTES = 20 * MB, 40 * MB
ARRAYS, ARRAY_BYTES, ARRAY_S = 32, 4 * MB, 0.3
CALL_EVERY_S = 0.2
MASTERS = ["m1", "m2", "m3"]
#: It has a second slot, for the calls beside the work.
FIRST_HOST = "h1"
SETTINGS = {"lease_s": 30.0, "backup_every_s": 0, "snapshot_every_entries": 100_000}
SIZES = {"segment_bytes": 2**26}
DASK_PORT = 8786

Submit = Callable[..., Any]


class Work(NamedTuple):
    """How a workload is named in the table, and the bytes that one link has to carry at least."""

    words: str
    wire_bytes: int = 0


WORKS = {
    "results": Work("each returns a result of 20 MB", RESULT_BYTES),
    "checkpoints": Work("each commits a checkpoint of 20 MB", RESULT_BYTES),
    "spread": Work("40 MB from one to all", SPREAD_BYTES),
    "tree": Work("a tree over 32 arrays of 4 MB, `durable=False`"),
    "durable_tree": Work("a tree over 32 arrays of 4 MB, durable"),
}
#: Dask has only these.
NOT_DURABLE = {"spread", "tree"}


class Measured(NamedTuple):
    """One workload on one system. Bytes are counted by machine, until the work is acknowledged."""

    seconds: float
    leader: str  #: for Dask, the machine of its scheduler
    sent_mb: dict[str, float]
    received_mb: dict[str, float]
    slowest_call_s: float
    elections: int = 0
    to_masters_s: float = 0.0  #: how much longer it took until nothing durable was only on hosts


# ---------------------------------------------------------------- workloads


def noise(size_bytes: int) -> Any:
    return numpy.random.PCG64().random_raw(size_bytes // 8)


def slow_noise(size_bytes: int) -> Any:
    time.sleep(ARRAY_S)
    return noise(size_bytes)


def add(one: Any, other: Any) -> Any:
    return one + other


def size(array: Any) -> int:
    return int(array.nbytes)


def results(on: dict[str, Submit], size_bytes: int) -> None:
    futures = [submit(size, submit(noise, size_bytes)) for submit in on.values()]
    assert all(future.result() == size_bytes for future in futures)


def checkpoints(client: Client, hosts: list[str]) -> None:
    argv = ["sh", "-c", f"head -c {RESULT_BYTES} /dev/urandom > ck/weights"]
    jobs = [client.command(argv, checkpoint="ck", on_host=host) for host in hosts]
    assert all(job.wait().state == "succeeded" for job in jobs)


def spread(produce: Submit, on: dict[str, Submit]) -> None:
    value = produce(noise, SPREAD_BYTES)
    futures = [submit(size, value) for submit in on.values()]
    assert all(future.result() == SPREAD_BYTES for future in futures)


def tree(submit: Submit) -> None:
    futures = [submit(slow_noise, ARRAY_BYTES) for _ in range(ARRAYS)]
    while len(futures) > 1:
        futures = [submit(add, *pair) for pair in zip(futures[::2], futures[1::2], strict=True)]
    assert submit(size, futures[0]).result() == ARRAY_BYTES


# ---------------------------------------------------------------- measuring


def seconds_of(work: Callable[[], object]) -> float:
    began_s = time.perf_counter()
    work()
    return time.perf_counter() - began_s


@contextmanager
def calls_beside(submit: Submit) -> Iterator[list[float]]:
    """Keeps making small calls meanwhile, and yields the list of their times."""
    times: list[float] = []
    is_over = threading.Event()

    def keep_calling() -> None:
        while not is_over.wait(CALL_EVERY_S):
            times.append(seconds_of(lambda: submit(abs, 1).result()))

    with ThreadPoolExecutor(1) as thread:
        calling = thread.submit(keep_calling)
        try:
            yield times
        finally:
            is_over.set()
        calling.result()


def measure(network: Network, leader: str, work: Callable[[], None], beside: Submit) -> Measured:
    # The leader is read first, because it goes on fetching after the work.
    machines = sorted(network.names, key=lambda name: name != leader)

    def counters() -> dict[str, tuple[int, int]]:
        return {name: (network.sent_bytes(name), network.received_bytes(name)) for name in machines}

    before = counters()
    with calls_beside(beside) as times:
        seconds = seconds_of(work)
        after = counters()
    sent, received = ({name: round((after[name][way] - before[name][way]) / MB, 1) for name in after} for way in (0, 1))
    return Measured(seconds, leader, sent, received, max(times, default=0.0))


def warm_up_and_throttle(network: Network, on: dict[str, Submit]) -> None:
    results(on, MB)
    for name in network.names:
        network.throttle(name, 8 * LINK_BYTES_PER_S, queue_s=LINK_QUEUE_S)


def slots_of(host: str) -> int:
    return 2 if host == FIRST_HOST else 1


def term_of(client: Client) -> int:
    return max(master.term for master in client.masters() if master.term)


def wait_for_masters(client: Client) -> None:
    wait_until(
        lambda: client.get("/v1/storage")["blobs_on_hosts"] == 0, within_s=900, what="all is on masters", every_s=0.2
    )


def on_depalma(hosts: list[str], names: list[str]) -> dict[str, Measured]:
    with tempfile.TemporaryDirectory() as directory, Network(MASTERS + hosts) as network:
        cluster = ChaosCluster(network, Path(directory), agents=len(hosts), settings=SETTINGS, sizes=SIZES)
        with cluster.started() as client:
            for host in hosts:
                client.set_host(host, slots=slots_of(host))
            on: dict[str, Submit] = {host: client.executor(on_host=host).submit for host in hosts}
            direct: dict[str, Submit] = {host: client.executor(on_host=host, durable=False).submit for host in hosts}
            for submit in direct.values():
                submit(noise, 8).result()  # Each executor has workers of its own.
            warm_up_and_throttle(network, on)
            works = {
                "results": lambda: results(on, RESULT_BYTES),
                "checkpoints": lambda: checkpoints(client, hosts),
                "spread": lambda: spread(direct[FIRST_HOST], direct),
                "tree": lambda: tree(client.executor(durable=False).submit),
                "durable_tree": lambda: tree(client.executor().submit),
            }
            found = {}
            for name in names:
                term = term_of(client)
                measured = measure(network, cluster.leader(), works[name], on[FIRST_HOST])
                to_masters_s = seconds_of(partial(wait_for_masters, client))
                found[name] = measured._replace(elections=term_of(client) - term, to_masters_s=to_masters_s)
            return found


def on_dask(hosts: list[str], names: list[str]) -> dict[str, Measured]:
    import distributed

    with tempfile.TemporaryDirectory() as directory, Network(MASTERS + hosts) as network, ExitStack() as stack:

        def start(machine: str, *arguments: str) -> None:
            argv = [sys.executable, "-m", "dask", *arguments, "--host", network.address(machine), "--no-dashboard"]
            process = subprocess.Popen(network.inside(machine, *argv), stderr=subprocess.DEVNULL, cwd=directory)
            stack.callback(stack.enter_context(process).kill)

        address = f"tcp://{network.address(MASTERS[0])}:{DASK_PORT}"
        start(MASTERS[0], "scheduler")
        for host in hosts:
            options = (f"--name={host}", f"--nthreads={slots_of(host)}", "--no-nanny", "--memory-limit=0")
            start(host, "worker", address, *options)
        client = stack.enter_context(distributed.Client(address, timeout=120))
        client.wait_for_workers(len(hosts), timeout=240)
        submit = partial(client.submit, pure=False)
        on: dict[str, Submit] = {host: partial(submit, workers=[host]) for host in hosts}
        warm_up_and_throttle(network, on)
        works = {"spread": lambda: spread(on[FIRST_HOST], on), "tree": lambda: tree(submit)}
        return {name: measure(network, MASTERS[0], works[name], on[FIRST_HOST]) for name in names}


# ---------------------------------------------------------------- printing


def traffic(measured: Measured) -> str:
    """Returns what stands beside a time in the table."""
    sent, received, leader = measured.sent_mb, measured.received_mb, measured.leader
    by_hosts = [megabytes for name, megabytes in sent.items() if name not in MASTERS]
    return (
        f"the leader sent {sent[leader]:.1f} MB and received {received[leader]:.1f} MB; "
        f"the hosts sent {sum(by_hosts):.0f} MB, the busiest {max(by_hosts):.0f} MB; "
        f"the slowest other call took {measured.slowest_call_s:.2f} s; elections: {measured.elections}"
    )


def print_work(name: str, hosts: int, ours: Measured, dask: Measured | None) -> None:
    """Prints a line with every link for each system, and the rows for the table."""
    for system, measured in (("depalma", ours), ("dask", dask)):
        if measured is not None:
            print(json.dumps({"name": name, "system": system, "hosts": hosts, **measured._asdict()}))
    work, others = WORKS[name], {"Dask": dask.seconds} if dask else {}
    if work.wire_bytes:
        others["the wire"] = work.wire_bytes / LINK_BYTES_PER_S
    words = f"{hosts} hosts at {LINK_BYTES_PER_S // MB} MB/s: {work.words}"
    print_row(words, "s", ours.seconds, others, note=traffic(ours))
    if name not in NOT_DURABLE:
        print_row(f"{words}: from then until the masters have all", "s", ours.to_masters_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hosts", type=int, default=8)
    parser.add_argument("--only", nargs="+", choices=WORKS, default=list(WORKS))
    options = parser.parse_args()
    hosts = [f"h{number}" for number in range(1, options.hosts + 1)]
    ours = on_depalma(hosts, options.only)
    compared = [name for name in ours if name in NOT_DURABLE]
    dask = on_dask(hosts, compared) if compared else {}
    for name, measured in ours.items():
        print_work(name, len(hosts), measured, dask.get(name))


if __name__ == "__main__":
    main()
