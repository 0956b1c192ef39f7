"""How often wheels are downloaded when 32 tasks of a new project arrive together on 8 hosts.

`python benchmarks/environments.py [--hosts 8] [--wheels 20] [--megabytes 2]`. The wheels come from a server on this
machine, which counts. The tasks are one gang that takes every slot, so every host has to install.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))

from rows import print_row

from depalma import LocalCluster
from tests.support.package_server import project_with, serving

SLOTS = 4


def main(hosts: int, wheels: int, megabytes: float) -> None:
    tasks = hosts * SLOTS
    with (
        LocalCluster(masters=1, agents=hosts, slots=SLOTS, settings={"lease_s": 60}) as cluster,
        cluster.client() as client,
        serving() as server,
        tempfile.TemporaryDirectory() as directory,
    ):
        packages = [server.wheel(f"part{number}", data=os.urandom(int(megabytes * 1e6))) for number in range(wheels)]
        project = project_with(Path(directory), *packages)
        began_s = time.monotonic()
        job = client.command(["python", "-c", "import part0"], project=project, array=tasks, gang=tasks)
        assert list(job.results()) == [0] * tasks
        took_s = time.monotonic() - began_s
    work = f"{tasks} tasks of a new project on {hosts} hosts"
    print_row(f"{work}: downloads of each wheel", "times", len(server.requests) / wheels)
    print_row(f"{work}, with {wheels * megabytes:g} MB of wheels: until all have ended", "s", took_s)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=8)
    parser.add_argument("--wheels", type=int, default=20)
    parser.add_argument("--megabytes", type=float, default=2, help="The size of each wheel.")
    main(**vars(parser.parse_args()))
