"""One large file goes to 8 hosts, each in a network namespace: how often do the masters send it? Needs root.

    python benchmarks/fan_out.py [--megabytes 2000]

It needs twelve times the size as disk space.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import msgspec
from rows import print_row

from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.waiting import wait_until
from depalma import Client
from depalma.client import api_call
from depalma.client.transfers import blobs

MASTERS = ["m1", "m2", "m3"]
HOSTS = [f"h{number}" for number in range(1, 9)]
#: Eleven machines share the cores and the disk of this one.
SETTINGS = {"api_tls": "prefer", "lease_s": 60.0, "election_s": [3, 6], "backup_every_s": 0}


def peak_megabytes(pid: int) -> float:
    """Returns the most memory that a process has had."""
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1000


def measure(cluster: ChaosCluster, client: Client, megabytes: int) -> None:
    """Uploads the file, and runs a task on each host that has it as its input."""
    with tempfile.TemporaryFile(dir=cluster.directory) as file:
        for _ in range(megabytes):
            file.write(os.urandom(1_000_000))
        began = time.monotonic()
        payload = api_call.run(blobs.upload(file, for_masters=True), client.request)
        print_row(f"upload of {megabytes} MB to three masters", "s", time.monotonic() - began)
    copies = [cluster.folder(name) / "blobs/chunked" / payload.digest for name in MASTERS]
    wait_until(lambda: all(map(Path.exists, copies)), within_s=600, what="all masters have it")

    def sent_by_masters() -> int:
        return sum(map(cluster.network.sent_bytes, MASTERS))

    sent_before, began = sent_by_masters(), time.monotonic()
    spec = {"kind": "command", "argv": ["true"], "stdin": msgspec.to_builtins(payload)}
    jobs = [client.job(client.post("/v1/jobs", {**spec, "on_host": host})["id"]) for host in HOSTS]
    assert all(job.wait(600).state == "succeeded" for job in jobs)
    work = f"{megabytes} MB to {len(HOSTS)} hosts"
    print_row(work, "s", time.monotonic() - began)
    print_row(f"{work}: sent by the masters", "times", (sent_by_masters() - sent_before) / payload.size_bytes)
    print_row(f"{work}: largest process", "MB", max(peak_megabytes(cluster.pid(name)) for name in MASTERS + HOSTS))


def main() -> None:
    """Prints the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=200, help="the size of the file, at most 2147")
    megabytes = parser.parse_args().megabytes
    with tempfile.TemporaryDirectory() as directory, Network(MASTERS + HOSTS) as network:
        cluster = ChaosCluster(network, Path(directory), agents=len(HOSTS), settings=SETTINGS)
        with cluster.started() as client:
            measure(cluster, client, megabytes)


if __name__ == "__main__":
    main()
