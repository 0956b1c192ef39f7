#!/usr/bin/env python3
"""10,000 times `true` on two slots: `depalmactl map --wait` (three masters) beside a release and its peers, in turns.

    benchmarks/shell_peers.py 0.3

Makes `.venv-peers` with HyperQueue; GNU parallel takes part if it is installed. `xargs` shows what the processes alone
take. Prints the medians as a JSON line.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from python_peers import enter_environment
from releases import ROOT, unpack
from rows import print_row

run = partial(subprocess.run, check=True, capture_output=True)


def depalma(source: Path, directory: Path, ends: ExitStack) -> Callable[[], Any]:
    """Starts a cluster of that source; returns what runs the tasks."""
    home = tempfile.mkdtemp(dir=directory)
    environment = {**os.environ, "PYTHONPATH": str(source), "XDG_CONFIG_HOME": home}

    def ctl(*words: str | Path) -> None:
        run([sys.executable, "-m", "depalma.ctl", *words], env=environment, cwd=home)

    ctl("dev", "--detach", "--dir", "lab", "--agents", "1", "--slots", "2")
    ends.callback(ctl, "dev", "--stop", "--dir", "lab")
    return partial(ctl, "map", "--wait", "true", "::::", directory / "arguments")


def hyperqueue(tasks: int, ends: ExitStack) -> Callable[[], Any]:
    """Starts a server and a worker, by its Python package; returns what runs the tasks."""
    from hyperqueue import Job
    from hyperqueue.cluster import LocalCluster, WorkerConfig

    client = ends.enter_context(LocalCluster(worker_config=WorkerConfig(cores=2))).client()
    job = Job()
    for number in range(tasks):
        job.program(["true", str(number)], stdout=None, stderr=None)
    return lambda: client.wait_for_jobs([client.submit(job)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", nargs="?", help="also measure a release such as 0.3, or a commit")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tasks", type=int, default=10_000)
    options = parser.parse_args()
    enter_environment()
    with ExitStack() as ends:
        directory = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="depalma-peers-")))
        (directory / "arguments").write_text("".join(f"{number}\n" for number in range(options.tasks)))
        systems = {"today": depalma(ROOT, directory, ends)}
        if options.release:
            unpack(options.release, directory)
            systems[options.release] = depalma(directory, directory, ends)
        systems["xargs"] = partial(run, ["xargs", "-P2", "-n1", "-a", directory / "arguments", "true"])
        if shutil.which("parallel"):
            systems["GNU parallel"] = partial(run, ["parallel", "-j2", "true", "::::", directory / "arguments"])
        systems["HyperQueue"] = hyperqueue(options.tasks, ends)
        taken: dict[str, list[float]] = {name: [] for name in systems}
        for name in list(systems) * options.rounds:
            started = time.perf_counter()
            systems[name]()
            taken[name].append(round(time.perf_counter() - started, 2))
    medians = {name: median(seconds) for name, seconds in taken.items()}
    ours = medians.pop("today")
    print_row(f"`depalmactl map --wait` of {options.tasks:,} × `true`", "s", ours, medians)


if __name__ == "__main__":
    main()
