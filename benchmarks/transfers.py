"""A result, a data set and a checkpoint cross a link with TLS and 2 ms of round trip, beside rsync over ssh.

    python benchmarks/transfers.py [--megabytes 2000] [--only result]

Three masters and two hosts have a network namespace each. The host h2 and the client are behind the delayed link. The
data set and the checkpoint are synced on two machines, while rsync syncs one copy.

It needs root, rsync, OpenSSH, and twelve times the size as disk space. Run it with the Python of the `.venv` that
bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

import numpy
import psutil
from cost import Cost, cost_of, print_costs
from delayed_link import delayed_link
from rows import print_row

import depalma
from chaos.cluster import ChaosCluster
from chaos.network import Network
from chaos.sshd import SshMachines
from chaos.waiting import wait_until

MASTERS, NEAR, FAR = ["m1", "m2", "m3"], "h1", "h2"
ROUND_TRIP_S = 0.002
SETTINGS = {"api_tls": "prefer", "lease_s": 60.0, "election_s": [3, 6], "backup_every_s": 0}
#: Calls beside a transfer are spaced out, so that they do not become a load themselves.
BETWEEN_CALLS_S = 0.02


def noise(size_bytes: int) -> numpy.ndarray:
    return numpy.random.PCG64().random_raw(size_bytes // 8)


def save_checkpoint(file: str) -> None:
    link = Path(os.environ["DEPALMA_CHECKPOINT"], "weights")
    os.link(file, link)
    depalma.checkpoint()
    link.unlink()  # The end of the task would otherwise commit the directory again.


def time_calls(connect: Callable[[], depalma.Client], parent: Connection) -> None:
    """Makes calls until the parent says stop, and sends it their median in milliseconds."""
    with connect() as client, client.executor(on_host=NEAR) as executor:
        parent.send(executor.submit(abs, 1).result())
        times_s = []
        while not parent.poll(BETWEEN_CALLS_S):
            began_s = time.perf_counter()
            executor.submit(abs, 1).result()
            times_s.append(time.perf_counter() - began_s)
        parent.send(1e3 * median(times_s))


class Lab:
    """The cluster, the ssh servers and the delayed link. The calling thread moves behind that link."""

    def __init__(self, stack: ExitStack, megabytes: int) -> None:
        self.size_bytes, self.size = megabytes * 10**6, f"{megabytes} MB"
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.file = self.directory / "data" / "noise"
        self.file.parent.mkdir()
        self.network = stack.enter_context(Network([*MASTERS, NEAR, FAR]))
        self.cost_of = partial(cost_of, ignored=stack.enter_context(delayed_link(self.network, FAR, ROUND_TRIP_S)))
        self.ssh = stack.enter_context(SshMachines(self.network, self.directory / "ssh"))
        self.cluster = ChaosCluster(self.network, self.directory / "cluster", settings=SETTINGS)
        stack.enter_context(self.cluster.started())
        stack.enter_context(self.network.visiting(FAR))
        urls = [url.replace("http:", "https:") for url in self.cluster.urls]
        ca = self.cluster.directory / "secrets" / "ca.crt"
        self.connect = partial(depalma.Client, urls, token_file=self.cluster.token_file, ca=ca, project=False)
        self.client = stack.enter_context(self.connect())

    def renew_file(self) -> None:
        """Fills the file with bytes that the cluster does not have yet."""
        noise(self.size_bytes).tofile(self.file)
        os.sync()

    def rsync(self, *, upload: bool) -> Cost:
        copy, remote = self.directory / "copy", self.network.address(NEAR)
        arguments = ["--fsync", self.file, f"{remote}:{copy}"] if upload else [f"{remote}:{self.file}", copy]
        cost = self.cost_of(
            lambda: subprocess.run(["rsync", "-e", f"ssh -F {self.ssh.config}", *arguments], check=True)
        )
        copy.unlink()
        return cost

    def call_ms_beside(self, work: Callable[[], object]) -> float:
        ours, theirs = multiprocessing.Pipe()
        caller = multiprocessing.get_context("spawn").Process(
            target=time_calls, args=(self.connect, theirs), daemon=True
        )
        with self.network.visiting(NEAR), theirs:  # The calls do not queue up on the busy link.
            caller.start()
        ours.recv()
        work()
        ours.send("stop")
        caller.join()
        return ours.recv()

    def result(self) -> None:
        with self.connect() as submitter:  # This client is gone before it could fetch the result ahead of time.
            job = submitter.map(noise, [self.size_bytes], on_host=NEAR).id
        wait_until(lambda: self.client.get(f"/v1/jobs/{job}")["state"] == "succeeded", within_s=300, what="the result")

        def fetch() -> None:
            with self.connect() as client:
                assert [array.nbytes for array in client.job(job).results()] == [self.size_bytes]

        leader = psutil.Process(self.cluster.pid(self.cluster.leader()))

        def leader_s() -> float:
            return sum(leader.cpu_times()[:2])

        before_s, cost, after_s = leader_s(), self.cost_of(fetch), leader_s()
        time.sleep(cost.took_s)
        idle_s = leader_s() - after_s
        work = f"a result of {self.size} from its host"
        print_costs(f"{work}, over a link of 2 ms", self.size_bytes, cost, {"rsync": self.rsync(upload=False)})
        print_row(f"the leader's processor time for {work}", "s", after_s - before_s, {"idle for as long": idle_s})
        others = {
            "no transfer": self.call_ms_beside(partial(time.sleep, 2)),
            "beside rsync": self.call_ms_beside(partial(self.rsync, upload=False)),
        }
        print_row(f"one call beside {work}", "ms", self.call_ms_beside(fetch), others)

    def data_set(self) -> None:
        self._compare("adding a data set", partial(self.client.add_data, "noise", self.file.parent), upload=True)
        self._compare(
            "getting a data set", partial(self.client.get_data, "noise", self.directory / "got"), upload=False
        )

    def checkpoint(self) -> None:
        def commit() -> None:
            list(self.client.map(save_checkpoint, [str(self.file)], checkpoint="saved", on_host=FAR).results())

        list(self.client.map(noise, [8], on_host=FAR).results())  # This starts a worker.
        self._compare("committing a checkpoint", commit, upload=True)

    def _compare(self, words: str, work: Callable[[], object], *, upload: bool) -> None:
        others = {"rsync --fsync" if upload else "rsync": self.rsync(upload=upload)}
        print_costs(f"{words} of {self.size}, over a link of 2 ms", self.size_bytes, self.cost_of(work), others)


def main() -> None:
    """Prints the figures."""
    measures = {"result": Lab.result, "data": Lab.data_set, "checkpoint": Lab.checkpoint}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--only", action="append", choices=measures)
    options = parser.parse_args()
    with ExitStack() as stack:
        lab = Lab(stack, options.megabytes)
        for name in options.only or measures:
            lab.renew_file()
            measures[name](lab)


if __name__ == "__main__":
    main()
