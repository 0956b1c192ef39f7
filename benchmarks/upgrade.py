#!/usr/bin/env python3
"""For how long the masters pause in an upgrade from the previous release, when their log is full.

    benchmarks/upgrade.py
    benchmarks/upgrade.py --tasks 300000

Three masters and two agents of the previous release run so many calls, which stay in the log. One follower is upgraded,
and then the leader, as `cluster up` does: once with the snapshot that it asks for first, and once without. Prints one
JSON line for each: the longest time between two answers to a client that writes all the time.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import threading
import time
from itertools import pairwise
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.compat.mixed_cluster import MASTERS, MixedCluster
from tests.compat.releases import PREVIOUS, Release, source_of, today

FILL = "import depalma\nwith depalma.Client() as client: assert sum(client.map(abs, [1] * {0}).results()) == {0}"


def measure(old: Release, directory: Path, tasks: int, *, with_snapshot: bool) -> dict[str, object]:
    """Upgrades a new cluster, and returns the figures."""
    with MixedCluster(directory, old, agents=2, settings={"backup_every_s": 0}, forks=False) as cluster:
        cluster.start(old)
        old.run("-c", FILL.format(tasks), folder=directory, timeout_s=3600, **cluster.variables)
        leader = cluster.leader()
        first, last = (name for name in MASTERS if name != leader)
        cluster.exchange(first, today(), must_serve=False)
        with cluster.client() as client:
            entries = client.masters()[MASTERS.index(leader)].applied_index
            if with_snapshot:
                old.run("-m", "depalma.ctl", "snapshot", "save", "saved", folder=directory, **cluster.variables)
            answers, done = [time.monotonic()], threading.Event()

            def write() -> None:
                while not done.wait(0.02):
                    client.post("/v1/jobs", {"kind": "command", "argv": ["true"], "hold": True})
                    answers.append(time.monotonic())

            (writer := threading.Thread(target=write)).start()
            cluster.exchange(leader, today())
            cluster.exchange(last, today())
            done.set()
            writer.join()
    pause_s = max(later - earlier for earlier, later in pairwise(answers))
    return {"tasks": tasks, "log_commands": entries, "with_snapshot": with_snapshot, "pause_s": round(pause_s, 2)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=100_000)
    tasks = parser.parse_args().tasks
    with tempfile.TemporaryDirectory() as scratch:
        old = Release(PREVIOUS, source_of(PREVIOUS, Path(scratch, "source")))
        for with_snapshot in (True, False):
            (directory := Path(scratch, str(with_snapshot))).mkdir()
            print(json.dumps(measure(old, directory, tasks, with_snapshot=with_snapshot)), flush=True)


if __name__ == "__main__":
    main()
