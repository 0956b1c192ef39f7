#!/usr/bin/env python3
"""An unchanged pipeline that is submitted again, beside Snakemake's time to find nothing to do; then 10 % more items.

    benchmarks/reuse.py --files 900,9000

The pipeline has a task for each file and one that joins their results. Depalma has three masters, and both are timed as
whole commands, in turns. Snakemake, which the extra `libraries` brings, takes part only at the first size, since its
first run over 9,000 files takes hours. Prints a JSON line for each size.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median

from rows import print_row

GRAPH = """\
reuse: true
jobs:
  each:
    arguments: {items}
    input: "{{}}"
    command: rev {{}} > reversed
  join:
    input: job:each
    command: cat in/*/reversed > all
"""
SNAKEFILE = """\
rule join:
    input: expand("out/{item}", item=sorted(glob_wildcards("in/{item}").item))
    output: "all"
    shell: "cat out/* > all"

rule each:
    input: "in/{item}"
    output: "out/{item}"
    shell: "rev {input} > {output}"
"""


def seconds_of(call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return time.perf_counter() - started


def measure(directory: Path, items: int, rounds: int, *, with_peer: bool) -> None:
    environment = {
        **os.environ,
        "XDG_CONFIG_HOME": str(directory / "config"),
        "XDG_CACHE_HOME": str(directory / "cache"),
    }

    def run(module: str, *words: str) -> str:
        argv = [sys.executable, "-m", module, *words]
        return subprocess.run(argv, env=environment, cwd=directory, check=True, capture_output=True, text=True).stdout

    def make_items(count: int) -> None:
        for number in range(count):
            if not (path := directory / "in" / str(number)).exists():
                path.write_text(f"item {number}\n")
        (directory / "graph.yaml").write_text(GRAPH.format(items=json.dumps([f"in/{one}" for one in range(count)])))

    def depalma() -> list[str]:
        return run("depalma.ctl", "submit", "--wait", "-f", "graph.yaml").split()

    def snakemake() -> None:
        if with_peer:
            run("snakemake", "--cores", "2", "--quiet", "all")

    def tasks_run(jobs: list[str]) -> int:
        counts = [json.loads(run("depalma.ctl", "-o", "json", "show", job))["tasks"] for job in jobs]
        return sum(one["total"] - one["reused"] for one in counts)

    (directory / "in").mkdir()
    (directory / "Snakefile").write_text(SNAKEFILE)
    make_items(items)
    run("depalma.ctl", "dev", "--detach", "--dir", "lab", "--agents", "1", "--slots", "2")
    try:
        first = [seconds_of(depalma), seconds_of(snakemake)]
        again = [(seconds_of(depalma), seconds_of(snakemake)) for _ in range(rounds)]
        ours, theirs = map(median, zip(*again, strict=True))
        unchanged = tasks_run(depalma())
        make_items(items + items // 10)
        grown = tasks_run(depalma())
        note = (
            f"{unchanged} tasks ran. With {items // 10:,} more files, {grown:,} ran. "
            f"The first run took {first[0]:.0f} s."
        )
        note += f" Snakemake's took {first[1]:.0f} s." * with_peer
        work = f"an unchanged pipeline over {items:,} files, submitted again"
        print_row(work, "s", ours, {"Snakemake": theirs} if with_peer else {}, note=note)
    finally:
        run("depalma.ctl", "dev", "--stop", "--dir", "lab")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", default="900,9000", help="the sizes; a job can join the results of 10,000 tasks")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    for place, items in enumerate(map(int, options.files.split(","))):
        with tempfile.TemporaryDirectory(prefix="depalma-reuse-") as directory:
            measure(Path(directory), items, options.rounds, with_peer=not place)


if __name__ == "__main__":
    main()
