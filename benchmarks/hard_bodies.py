#!/usr/bin/env python3
"""What oversized and stalled request bodies cost the masters: processor time, memory and elections.

    benchmarks/hard_bodies.py [--times 8] [--only empty_jobs stalled ...]

Each part starts three masters of its own on loopback, with the default timing, and prints a JSON line. A master that
takes more than 2 GiB or 120 s of processor time is ended by the kernel.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import resource
import socket
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import msgspec  # bin/quickstart makes a .venv with it
import psutil
from elections import metrics, say, terms

from depalma import LocalCluster
from depalma.client.http.transport import Request

JOB = {"kind": "command", "argv": ["true"], "hold": True}
#: By name: the path, the format and the body.
BODIES: dict[str, tuple[str, str, Callable[[], object]]] = {
    "empty_jobs": ("/v1/graphs", "json", lambda: {"jobs": [{}] * 2_700_000}),
    "valid_jobs": ("/v1/graphs", "json", lambda: {"jobs": [{"kind": "command", "argv": ["true"]}] * 200_000}),
    "one_wide_job": ("/v1/graphs", "json", lambda: {"jobs": [JOB | {"alternatives": [{}] * 2_700_000}]}),
    "many_wide_jobs": ("/v1/graphs", "msgpack", lambda: {"jobs": [JOB | {"alternatives": [{}] * 16_000}] * 500}),
    "packed_maps": ("/v1/jobs", "msgpack", lambda: JOB | {"alternatives": [{}] * 8_000_000}),
    "nested_lists": ("/v1/jobs", "json", lambda: {"argv": [json.loads("[" * 13 + "]" * 13)] * 290_000}),
    "legal_graph": ("/v1/graphs", "json", lambda: {"jobs": [JOB] * 10_000}),
}
STALLED, STALLED_BYTES = 100, 7_900_000


class Target:
    """One master of a new cluster: its leader, or a follower."""

    def __init__(self, cluster: LocalCluster, *, leads: bool) -> None:
        self.cluster = cluster
        found = metrics(cluster)
        entry = next(one for one in cluster.processes if found[one.id]["depalma_leader"] == leads)
        self.process = psutil.Process(entry.pid)
        self.port = urlsplit(entry.url).port or 0
        self.authorization = f"Bearer {Path(cluster.token_file).read_text().strip()}"

    def memory_mb(self, field: str) -> int:
        """Returns `VmRSS`, or its peak `VmHWM`."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition(f"{field}:")[2].split()[0]) // 1000


def send(name: str, target: Target, times: int) -> dict[str, object]:
    """Sends one of BODIES several times, one after the other."""
    path, form, make = BODIES[name]
    body, statuses = getattr(msgspec, form).encode(make()), Counter[int]()
    headers = {"Authorization": target.authorization, "Content-Type": f"application/{form}"}
    for _ in range(times):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", target.port, timeout=60)) as connection:
            connection.request("POST", path, body, headers)
            answer = connection.getresponse()
            statuses[answer.status] += 1
            detail = json.loads(answer.read()).get("detail", "")
    return {"statuses": statuses, "detail": detail[:100]}


def stall(target: Target, times: int) -> dict[str, object]:
    """Begins many large requests and ends none. A client with the same token then sends a small and a large one."""
    head = f"POST /v1/jobs HTTP/1.1\r\nHost: a\r\nAuthorization: {target.authorization}\r\nContent-Length: 8000000\r\n"
    data = f"{head}\r\n".encode() + b" " * STALLED_BYTES

    def begin(_: int) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", target.port), timeout=10)
        with contextlib.suppress(OSError):  # refused
            connection.sendall(data)
        return connection

    took_s = {"small_s": 0.0, "large_s": 0.0}
    for _ in range(times):
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(STALLED) as pool:
            for connection in pool.map(begin, range(STALLED)):
                stack.enter_context(connection)
            client = stack.enter_context(target.cluster.client())
            for what, size_bytes in (("small_s", 0), ("large_s", STALLED_BYTES)):
                began = time.monotonic()
                client.request(Request("POST", "/v1/jobs", msgspec.json.encode(JOB).ljust(size_bytes)))
                took_s[what] = max(took_s[what], round(time.monotonic() - began, 2))
    return {**took_s}


def main() -> None:
    """Runs the parts that were asked for."""
    parts = {name: partial(send, name) for name in BODIES} | {"stalled": stall, "stalled_at_follower": stall}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=8, help="how often each part is repeated")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    options = parser.parse_args()
    for name in options.only:
        with LocalCluster(masters=3, agents=0) as cluster:
            for master in cluster.processes:
                resource.prlimit(master.pid, resource.RLIMIT_DATA, (2 << 30, 2 << 30))
                resource.prlimit(master.pid, resource.RLIMIT_CPU, (120, 120))
            target = Target(cluster, leads=name != "stalled_at_follower")
            before, idle_mb, cpu_s = metrics(cluster), target.memory_mb("VmRSS"), sum(target.process.cpu_times()[:2])
            found = parts[name](target, options.times)
            cpu_s = (sum(target.process.cpu_times()[:2]) - cpu_s) / options.times
            say(name, cpu_s=round(cpu_s, 2), idle_mb=idle_mb, peak_mb=target.memory_mb("VmHWM"),
                elections=terms(before, metrics(cluster)), **found)  # fmt: skip


if __name__ == "__main__":
    main()
