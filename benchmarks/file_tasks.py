#!/usr/bin/env python3
"""The processor time that the daemons spend on a command with a small file of its own and a small output.

    benchmarks/file_tasks.py --tasks 500

The cluster has three masters and one host of two slots. Prints a row for that map, and one for a second map that takes
the outputs of the first, each with the same figure for a map of commands without files. The programs do not count.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

import psutil  # bin/quickstart makes a .venv with it
from call_costs import processes_of
from rows import print_row

from depalma import JobHandle, LocalCluster


def used_ms(kinds: dict[psutil.Process, str]) -> Counter[str]:
    """Returns the processor time so far of each kind of daemon, without its children."""
    found: Counter[str] = Counter()
    for process, kind in kinds.items():
        if kind in ("agent", "leader", "follower", "monitor"):
            with contextlib.suppress(psutil.NoSuchProcess):  # a passing child of a daemon
                found[kind] += round(1000 * sum(process.cpu_times()[:2]))
    return found


def measure(tasks: int) -> None:
    with LocalCluster(3, 1, slots=2) as cluster, cluster.client() as client:

        def run(line: str, **options: Any) -> tuple[JobHandle, dict[str, float]]:
            kinds = processes_of(cluster)
            before = used_ms(kinds)
            job = client.command(["sh", "-c", line], **options)
            assert job.wait().state == "succeeded"
            time.sleep(0.15)  # Followers apply late.
            return job, {kind: total / tasks for kind, total in (used_ms(kinds) - before).items()}

        def show(work: str, used: dict[str, float]) -> None:
            note = ", ".join(f"{kind} {used[kind]:.1f} ms" for kind in sorted(used)).replace("follower", "followers")
            others = {"without files": plain["agent"] + plain["leader"]}
            print_row(
                f"{work}: processor time of agent and leader", "ms", used["agent"] + used["leader"], others, note=note
            )

        Path("in").mkdir()
        for number in range(tasks):
            Path(f"in/{number}").write_text(f"the file of task {number}\n")
        run("cat {} > out", each_file="in/?", outputs=["out"])  # The first job also pays for imports.
        _, plain = run("true", array=tasks)
        first, used = run("rev {} > out", each_file="in/*", outputs=["out"])
        show("a task with a file of its own and an output", used)
        _, used = run("rev {}/out > again", after_each=first, inputs=[f"job:{first.id}"], outputs=["again"])
        show("a task that takes the output of its partner", used)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=500)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        measure(options.tasks)


if __name__ == "__main__":
    main()
