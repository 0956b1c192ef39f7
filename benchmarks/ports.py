#!/usr/bin/env python3
"""Measures `depalmactl forward` beside `ssh -L` to a local sshd, and what its traffic costs other jobs.

    benchmarks/ports.py        as root, with OpenSSH and the .venv of bin/quickstart; under a minute

Both lead to the same program, and both encrypt. To tell the processor time of the traffic from its effect on a leader,
jobs are timed while it goes through their own cluster, and while it goes through a second one on this machine.
"""

from __future__ import annotations

import argparse
import multiprocessing
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from multiprocessing.synchronize import Event
from pathlib import Path
from urllib.parse import urlsplit

import psutil
from rows import print_row

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from chaos.network import Network
from chaos.sshd import SshMachines
from chaos.waiting import wait_until
from depalma import Client, LocalCluster
from tests.support import port_server

SERVER = [sys.executable, port_server.__file__]
SSH_PORT = 7000  #: on both sides, each in a network namespace of its own
MIB = 1 << 20
COPY_BYTES = 128 * MIB
CONNECTIONS, ROUND_TRIPS, CALLS, TASKS, ROUNDS = 200, 300, 50, 3000, 5
SLOW_READ_S = 3.0


@dataclass
class Route:
    """A local port that leads to the server, and the processes that carry its bytes."""

    port: int
    carriers: dict[str, psutil.Process]


@contextmanager
def running(*argv: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def through_depalma(stack: ExitStack) -> tuple[Route, Client]:
    cluster = stack.enter_context(LocalCluster(masters=3, agents=2, slots=1, settings={"api_tls": "on"}))
    client = stack.enter_context(cluster.client())
    job = client.command([*SERVER, "{port}"], ports="web")
    access = ["--masters", ",".join(cluster.masters), "--token-file", cluster.token_file, "--ca", cluster.ca]
    forward = stack.enter_context(running(sys.executable, "-m", "depalma.ctl", *access, "-q", "forward", str(job.id)))
    port = urlsplit(forward.stdout.readline()).port
    daemons = {entry.id: psutil.Process(entry.pid) for entry in cluster.processes}
    leader, agent = daemons[cluster.leader()], daemons[client.get(f"/v1/tasks/{job.id}.0")["host"]]
    relays = {f"relay {child.pid}": child for child in leader.children()}
    return Route(port, {"forward": psutil.Process(forward.pid), "leader": leader, **relays, "agent": agent}), client


def through_ssh(stack: ExitStack, network: Network) -> Route:
    machines = stack.enter_context(SshMachines(network, Path(stack.enter_context(tempfile.TemporaryDirectory()))))
    stack.enter_context(running(*network.inside("server", *SERVER, str(SSH_PORT))))
    tunnel = ["-qN", "-L", f"{SSH_PORT}:127.0.0.1:{SSH_PORT}", network.address("server")]
    stack.enter_context(running("ssh", "-F", str(machines.config), *tunnel))

    def answers() -> bool:
        try:
            with connect(SSH_PORT, b"flooded") as connection:
                return bool(connection.recv(1))
        except OSError:
            return False

    wait_until(answers, within_s=30, what="ssh -L")
    found = [each for each in psutil.Process().children(recursive=True) if each.name().startswith("ssh")]
    return Route(SSH_PORT, {f"{each.name()} {each.pid}": each for each in found})


def connect(port: int, request: bytes) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(request + b"\n")
    return connection


def receive(connection: socket.socket, size_bytes: int) -> None:
    buffer = bytearray(min(MIB, size_bytes))
    while size_bytes > 0:
        count = connection.recv_into(buffer)
        assert count, "the connection has ended"
        size_bytes -= count


def seconds_of(work: Callable[[], object]) -> float:
    began_s = time.perf_counter()
    work()
    return time.perf_counter() - began_s


def download_mb_per_s(route: Route) -> float:
    with connect(route.port, b"flood") as connection:
        return COPY_BYTES / 1e6 / seconds_of(lambda: receive(connection, COPY_BYTES))


def upload_mb_per_s(route: Route) -> float:
    block, began_s = bytes(MIB), time.perf_counter()
    with connect(route.port, b"count") as connection:
        for _ in range(COPY_BYTES // MIB):
            connection.sendall(block)
        connection.shutdown(socket.SHUT_WR)
        assert int(connection.recv(100)) == COPY_BYTES
    return COPY_BYTES / 1e6 / (time.perf_counter() - began_s)


def round_trip(connection: socket.socket) -> None:
    connection.sendall(b"x")
    receive(connection, 1)


def round_trip_ms(route: Route) -> float:
    with connect(route.port, b"echo") as connection:
        return 1e3 * statistics.median(seconds_of(lambda: round_trip(connection)) for _ in range(ROUND_TRIPS))


def slow_reader_growth_mb(route: Route) -> float:
    """Returns how much the memory of all carriers grows while a server sends all it can, and 1 MB/s is read."""

    def resident_bytes() -> int:
        return sum(process.memory_info().rss for process in route.carriers.values())

    with connect(route.port, b"flood") as connection:
        before = peak = resident_bytes()
        end_s = time.monotonic() + SLOW_READ_S
        while time.monotonic() < end_s:
            receive(connection, 50_000)
            time.sleep(0.05)
            peak = max(peak, resident_bytes())
    return (peak - before) / 1e6


def compare(work: str, unit: str, measure: Callable[[Route], float], ours: Route, ssh: Route, rounds: int = 3) -> None:
    """Prints the medians, and on stderr where the processor time went."""
    carriers = ours.carriers | ssh.carriers
    before = {name: sum(process.cpu_times()[:2]) for name, process in carriers.items()}
    pairs = [(measure(ours), measure(ssh)) for _ in range(rounds)]
    of_ours, of_ssh = map(statistics.median, zip(*pairs, strict=True))
    print_row(work, unit, of_ours, {"ssh -L": of_ssh})
    used = (f"{name}: {sum(process.cpu_times()[:2]) - before[name]:.2f}" for name, process in carriers.items())
    print(f"  processor seconds: {', '.join(used)}", file=sys.stderr)


def make_traffic(port: int, flows: Event) -> None:
    connections = [connect(port, b"echo") for _ in range(CONNECTIONS)]
    for connection in connections:
        round_trip(connection)
    copy = connect(port, b"flood")
    receive(copy, 16 * MIB)
    flows.set()
    receive(copy, sys.maxsize)


@contextmanager
def traffic(route: Route) -> Iterator[None]:
    """Holds the connections open and copies, in a process that does not share our interpreter's lock."""
    context = multiprocessing.get_context("spawn")
    flows = context.Event()
    process = context.Process(target=make_traffic, args=(route.port, flows))
    process.start()
    try:
        assert flows.wait(60)
        yield
        assert process.is_alive()
    finally:
        process.kill()
        process.join()


def time_jobs(client: Client) -> tuple[float, float]:
    """Returns the milliseconds of a single call, and the tasks a second of a large job."""
    call_s = statistics.median(seconds_of(lambda: client.submit(abs, 1).result()) for _ in range(CALLS))
    return 1e3 * call_s, TASKS / seconds_of(lambda: list(client.map(abs, range(TASKS)).results()))


def compare_scheduling(client: Client, ours: Route, other: Route) -> None:
    time_jobs(client)  # The worker starts.
    quiet, own, beside = [], [], []
    for _ in range(ROUNDS):
        quiet.append(time_jobs(client))
        for route, found in ((ours, own), (other, beside)):
            with traffic(route):
                found.append(time_jobs(client))
    for column, (work, unit) in enumerate([("One call", "ms"), ("No-op tasks", "tasks/s")]):
        medians = [statistics.median(row[column] for row in rows) for rows in (own, beside, quiet)]
        others = {"that traffic through another cluster": medians[1], "no traffic": medians[2]}
        print_row(f"{work} beside {CONNECTIONS} forwarded connections and a copy", unit, medians[0], others)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=("speed", "scheduling"))
    only = parser.parse_args().only
    with Network(["server"]) as network, ExitStack() as stack:
        ours, client = through_depalma(stack)
        if only != "scheduling":
            ssh = through_ssh(stack, network)
            compare("Memory that a slow reader of a forwarded port adds", "MB", slow_reader_growth_mb, ours, ssh, 1)
            compare("Round trip through a forwarded port", "ms", round_trip_ms, ours, ssh)
            compare("Download through a forwarded port", "MB/s", download_mb_per_s, ours, ssh)
            compare("Upload through a forwarded port", "MB/s", upload_mb_per_s, ours, ssh)
        if only != "speed":
            compare_scheduling(client, ours, through_depalma(stack)[0])


if __name__ == "__main__":
    main()
