#!/usr/bin/env python3
"""An unchanged pipeline over a sheet that is submitted again, beside Snakemake's time to find nothing to do.

    benchmarks/reuse.py --samples 10000

Each sample has a local file and three steps, and a last step joins them all. Depalma has three masters, and both are
timed as whole commands, in turns. Snakemake, which the extra `libraries` brings, runs without a network. A plain loop
makes its outputs beforehand, since its first run would take hours; so it has only times to compare, and no records.
Prints a JSON line for that, and one for `depalmactl origin` of the joined file.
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
name: counts
reuse: true
jobs:
  trim:
    csv: samples.csv
    input: "{reads}"
    command: rev {reads} > trimmed
  align:
    after-each: trim
    input: job:trim
    command: tr a-z A-Z < {}/trimmed > aligned
  count:
    after-each: align
    input: job:align
    command: echo {sample} $(cat {}/aligned) > counted
  join:
    input: job:count
    command: find . -name counted -exec cat {} + | LC_ALL=C sort > table
    output: table
"""
SNAKEFILE = """\
import csv

READS = {row["sample"]: row["reads"] for row in csv.DictReader(open("samples.csv"))}

rule join:
    input: expand("counted/{sample}", sample=READS)
    output: "table"
    shell: "find counted -type f -exec cat {{}} + | LC_ALL=C sort > table"

rule trim:
    input: lambda wildcards: READS[wildcards.sample]
    output: "trimmed/{sample}"
    shell: "rev {input} > {output}"

rule align:
    input: "trimmed/{sample}"
    output: "aligned/{sample}"
    shell: "tr a-z A-Z < {input} > {output}"

rule count:
    input: "aligned/{sample}"
    output: "counted/{sample}"
    shell: "echo {wildcards.sample} $(cat {input}) > {output}"
"""
WITHOUT_NETWORK = ("unshare", "--net", "--map-root-user")


def seconds_of(call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return time.perf_counter() - started


def add_samples(directory: Path, numbers: range) -> None:
    """Adds rows to the sheet, with their files and all that Snakemake would make of them."""
    with (directory / "samples.csv").open("a") as sheet:
        for number in numbers:
            sample, reads = f"s{number}", f"reads of sample {number}"
            aligned = reads[::-1].upper()
            steps = {"reads": reads, "trimmed": reads[::-1], "aligned": aligned, "counted": f"{sample} {aligned}"}
            for step, text in steps.items():
                (directory / step).mkdir(exist_ok=True)
                (directory / step / sample).write_text(f"{text}\n")
            sheet.write(f"{sample},reads/{sample}\n")
    (directory / "table").write_text("".join(sorted(path.read_text() for path in (directory / "counted").iterdir())))


def measure(directory: Path, samples: int, rounds: int) -> None:
    environment = {
        **os.environ,
        "XDG_CONFIG_HOME": str(directory / "config"),
        "XDG_CACHE_HOME": str(directory / "cache"),
        "DO_NOT_TRACK": "1",
    }

    def run(*argv: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(argv, env=environment, cwd=directory, check=False, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"{' '.join(argv)} has failed:\n{done.stderr}")
        return done

    def ctl(*words: str) -> str:
        return run(sys.executable, "-m", "depalma.ctl", *words).stdout

    def depalma() -> list[str]:
        return ctl("submit", "--wait", "-f", "graph.yaml").split()

    def snakemake() -> None:
        done = run(*WITHOUT_NETWORK, sys.executable, "-m", "snakemake", "--cores", "2")
        assert "Nothing to be done" in done.stdout + done.stderr

    def origin() -> None:
        assert "table of task" in ctl("origin", "table")  # The plain loop has written this file.

    def tasks_run(jobs: list[str]) -> int:
        counts = [json.loads(ctl("-o", "json", "show", job))["tasks"] for job in jobs]
        return sum(one["total"] - one["reused"] for one in counts)

    for name, text in {"graph.yaml": GRAPH, "Snakefile": SNAKEFILE, "samples.csv": "sample,reads\n"}.items():
        (directory / name).write_text(text)
    add_samples(directory, range(samples))
    ctl("dev", "--detach", "--dir", "lab", "--agents", "1", "--slots", "2")
    try:
        first_s = seconds_of(depalma)
        again = [(seconds_of(depalma), seconds_of(snakemake), seconds_of(origin)) for _ in range(rounds)]
        ours_s, theirs_s, origin_s = map(median, zip(*again, strict=True))
        unchanged = tasks_run(depalma())
        add_samples(directory, range(samples, samples + 1))
        note = f"{unchanged} tasks ran, and with one more sample {tasks_run(depalma())}."
        note += f" The first run took {first_s:.0f} s."
        work = f"an unchanged pipeline of three steps and a join over {samples:,} samples, submitted again"
        print_row(work, "s", ours_s, {"Snakemake": theirs_s}, note=note)
        first_search = f"The first search took {again[0][2]:.1f} s."
        print_row(f"the origin of a file that joins {samples:,} samples", "s", origin_s, note=first_search)
    finally:
        ctl("dev", "--stop", "--dir", "lab")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--samples", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="depalma-reuse-") as directory:
        measure(Path(directory), options.samples, options.rounds)


if __name__ == "__main__":
    main()
