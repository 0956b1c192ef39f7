#!/usr/bin/env python3
"""What a seal costs a task: the same map with and without `--reuse`, whose items are new in each round.

    benchmarks/seals.py --tasks 1000

Both keep the files of their tasks, as `--reuse` has to. The processor time is that of the agent and of all below it.
Prints a JSON line for each kind of job.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import tempfile
import time
from statistics import median
from typing import Any

import psutil  # bin/quickstart makes a .venv with it
from rows import print_row

from depalma import Client, LocalCluster


def processor_s(agent: psutil.Process) -> float:
    """Returns the seconds that a process and its descendants have used, also those that have ended."""
    return sum(sum(one.cpu_times()[:4]) for one in (agent, *agent.children(recursive=True)))


def measure(client: Client, agent: psutil.Process, tasks: int, options: dict[str, Any]) -> tuple[float, float]:
    """Returns the milliseconds of each task, on the clock and of the processor."""
    items = [secrets.token_hex(8) for _ in range(tasks)]
    began_s, used_s = time.perf_counter(), processor_s(agent)
    assert client.command(["true", "{}"], arguments=items, outputs=["**"], **options).wait().state == "succeeded"
    return (time.perf_counter() - began_s) * 1000 / tasks, (processor_s(agent) - used_s) * 1000 / tasks


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    with LocalCluster(masters=1, agents=1, slots=2) as cluster, tempfile.TemporaryDirectory() as shared:
        kinds = {
            "unsealed": {},
            "sealed": {"reuse": True},
            "sealed, with --reads": {"reuse": True, "reads": shared},
            "sealed, with a shared --python": {"reuse": True, "python": sys.executable},
        }
        client, agent = cluster.client(), psutil.Process(cluster.processes[-1].pid)
        rounds = [[measure(client, agent, given.tasks, one) for one in kinds.values()] for _ in range(given.rounds)]
    (plain_ms, plain_processor_ms), *sealed = (map(median, zip(*one, strict=True)) for one in zip(*rounds, strict=True))
    for kind, (clock_ms, processor_ms) in zip(list(kinds)[1:], sealed, strict=True):
        note = f"processor: {processor_ms:.2f} ms, and {plain_processor_ms:.2f} ms unsealed"
        print_row(f"a task of {given.tasks:,} × `true`, {kind}", "ms", clock_ms, {"unsealed": plain_ms}, note=note)


if __name__ == "__main__":
    main()
