#!/usr/bin/env python3
"""Starts Ray on the hosts of a job, and runs `main` on the first. Ray ends with the job.

depalmactl run --with ray --hosts 2 --cpus 2 ray_cluster.py
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import depalma

RANK = int(os.environ["DEPALMA_GANG_RANK"])
ADDRESSES = os.environ["DEPALMA_GANG_ADDRESSES"].split(",")
HEAD = f"{os.environ['MASTER_ADDR']}:{os.environ['MASTER_PORT']}"
#: Rank 0 listens here once the head runs. The others send a byte when they have joined, and stay until it hangs up.
MEETING_POINT = ADDRESSES[0], int(os.environ["DEPALMA_GANG_PORTS"].split(",")[0])
#: Ray gives its own helpers 15 s to start, which a busy host can miss (issue 65983 of ray-project/ray).
STARTS = 3


def main() -> None:
    """Your program. This one sends the same numbers to a task on each host."""
    import ray

    @ray.remote
    def total(numbers: list[int]) -> str:
        return f"{socket.gethostname()} has summed up {sum(numbers)}"

    with ray.init(HEAD):
        numbers = ray.put(list(range(100_000)))
        tasks = [total.options(resources={f"node:{address}": 0.01}).remote(numbers) for address in ADDRESSES]
        print("\n".join(ray.get(tasks)))


def start_ray(*options: str) -> None:
    """Starts this host's node, with no more CPUs and GPUs than the task has."""
    cpus = max(1, int(float(os.environ["DEPALMA_CPUS"])))
    gpus = len(os.environ.get("DEPALMA_GPUS", "").replace(",", " ").split())
    # Without this file in its home, Ray asks the metadata servers of three clouds, even with its statistics off.
    home = tempfile.mkdtemp(dir=os.environ["DEPALMA_SCRATCH"])
    Path(home, "ray_bootstrap_config.yaml").write_text("max_workers: 0\n")
    command = [sys.executable, "-m", "ray.scripts.scripts", "start", f"--node-ip-address={ADDRESSES[RANK]}"]
    command += [f"--num-cpus={cpus}", f"--num-gpus={gpus}", *options]
    for _ in range(STARTS):
        start = subprocess.Popen(command, env={**os.environ, "HOME": home}, stdout=subprocess.DEVNULL, process_group=0)
        if start.wait() == 0:
            return
        print("Ray has not started.", file=sys.stderr)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(start.pid, signal.SIGKILL)  # What is left of it would keep the head's port.
    sys.exit(f"Ray has failed to start {STARTS} times.")


def lead() -> None:
    start_ray("--head", f"--port={os.environ['MASTER_PORT']}", "--include-dashboard=false")
    with socket.create_server(MEETING_POINT) as server:
        members = [server.accept()[0] for _ in ADDRESSES[1:]]
    if not all(member.recv(1) for member in members):
        sys.exit("Another host could not join Ray; see its output.")
    main()
    for member in members:
        member.close()


def follow() -> None:
    with wait_for_head() as leader:
        start_ray(f"--address={HEAD}")
        leader.sendall(b"+")
        leader.recv(1)


def wait_for_head() -> socket.socket:
    """Ray itself gives up on a head that is slow to start."""
    while True:
        try:
            return socket.create_connection(MEETING_POINT)
        except ConnectionRefusedError:
            time.sleep(0.1)


if __name__ == "__main__":
    # Without a token, Ray runs the code of anybody who reaches it.
    os.environ |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": depalma.gang_secret(), "RAY_USAGE_STATS_ENABLED": "0"}
    if RANK == 0:
        lead()
    else:
        follow()
