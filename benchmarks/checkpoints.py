#!/usr/bin/env python3
"""Measures how the cost of a checkpoint grows with its number of files.

    benchmarks/checkpoints.py

A task writes small files into its checkpoint directory and exits, and its next attempt counts them. That is timed from
the submission to the end of the job. Ten times as many files should cost at most twelve times as much.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time

import psutil
from rows import print_row

from depalma import Client, LocalCluster

RESUME_CODE = 85
TASK = f"""
import os, sys

count, found = int(sys.argv[1]), len(os.listdir("state"))
if found:
    sys.exit(found != count)
for number in range(count):
    with open(f"state/{{number}}", "wb") as file:
        file.write(os.urandom(200))
sys.exit({RESUME_CODE})
"""


def run_job(cluster: LocalCluster, client: Client, count: int) -> tuple[float, float]:
    """Returns how many seconds a job takes, and the processor seconds of the master and the agent meanwhile."""
    daemons = [psutil.Process(process.pid) for process in cluster.processes]

    def processor_s() -> float:
        return sum(daemon.cpu_times().user + daemon.cpu_times().system for daemon in daemons)

    began_s, before_s = time.monotonic(), processor_s()
    words = [sys.executable, "-c", TASK, str(count)]
    list(client.command(words, checkpoint="state", checkpoint_exit_code=RESUME_CODE).results())
    return time.monotonic() - began_s, processor_s() - before_s


def main() -> None:
    """Measures both sizes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=3000, help="in the smaller checkpoint")
    parser.add_argument("--rounds", type=int, default=3, help="of which the median is taken")
    options = parser.parse_args()
    medians_s = []
    with LocalCluster(masters=1, agents=1) as cluster, cluster.client() as client:
        run_job(cluster, client, 1)  # The first job also pays for imports.
        for count in (options.files, 10 * options.files):
            wall_s, processor_s = zip(*(run_job(cluster, client, count) for _ in range(options.rounds)), strict=True)
            medians_s.append(statistics.median(wall_s))
            print_row(f"a checkpoint of {count:,} files: save and resume", "s", medians_s[-1])
            print_row(
                f"a checkpoint of {count:,} files: processor time of daemons", "s", statistics.median(processor_s)
            )
    print_row("a checkpoint of ten times as many files takes", "times", medians_s[1] / medians_s[0])


if __name__ == "__main__":
    main()
