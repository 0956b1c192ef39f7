#!/usr/bin/env python3
"""Times each step of a checkpoint and of outputs, for many small files and for one large file.

    benchmarks/checkpoints.py
    benchmarks/checkpoints.py --files 300000 --megabytes 5000

A task copies the files into its directory. The baseline of saving does that too, runs tar, and syncs two copies of the
archive. That of the other steps unpacks this archive. The cluster has three masters and two hosts, all on one disk
(TMPDIR), which needs room for twenty times the data.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rows import print_row

from depalma import JobHandle, LocalCluster

MB = 1_000_000
SMALL_FILE_BYTES = 1000
#: Commits twice with a new file in between, and prints how long the second commit has taken.
COMMITS = """
import depalma, pathlib, time

depalma.checkpoint()
pathlib.Path("state/new").write_text("step 2")
began_s = time.monotonic()
depalma.checkpoint()
print(time.monotonic() - began_s)
"""


def timed[T](step: Callable[[], T]) -> tuple[float, T]:
    """Returns the seconds that a step takes, without what earlier steps have left for the disk, and its result."""
    os.sync()
    began_s, result = time.monotonic(), step()
    return time.monotonic() - began_s, result


def shell_s(line: str) -> float:
    """Returns the seconds that a shell line takes."""
    return timed(lambda: subprocess.run(line, shell=True, check=True))[0]


def measure(label: str, count: int, file_bytes: int) -> None:
    """Prints the figures of one directory."""
    with (
        tempfile.TemporaryDirectory() as root,
        contextlib.chdir(root),
        LocalCluster(masters=3, agents=2, slots=1) as cluster,
        cluster.client() as client,
    ):

        def run(line: str, **options: Any) -> JobHandle:
            job = client.command(["sh", "-ec", line, sys.executable, COMMITS], **options)
            list(job.results())
            return job

        for number in range(count):
            path = Path(f"files/{number % 100}/{number}")
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                file.writelines(os.urandom(min(MB, file_bytes - done)) for done in range(0, file_bytes, MB))
        run("true")  # The first job also pays for imports.
        copy = f"cp -r {root}/files state/"
        saving = {"tar": shell_s("cp -r files copy && tar cf one.tar copy && cp one.tar two.tar && sync")}
        unpacking = {"tar": shell_s("mkdir unpacked && tar xf one.tar -C unpacked")}

        seconds, saved = timed(lambda: run(copy, checkpoint="state"))
        print_row(f"{label}: save a checkpoint", "s", seconds, saving)
        print_row(f"{label}: fetch it", "s", timed(lambda: saved.checkpoint("checkpoint"))[0], unpacking)
        seconds, _ = timed(lambda: run("true", checkpoint=f"state=job:{saved.id}"))
        print_row(f"{label}: a job that resumes from it and ends", "s", seconds, unpacking)
        commits = run(f'{copy}; "$0" -c "$1"', checkpoint="state")
        print_row(f"{label}: a second commit with one new file", "s", float(commits.logs()))
        seconds, written = timed(lambda: run(copy, outputs=["state"]))
        print_row(f"{label}: save outputs", "s", seconds, saving)
        print_row(f"{label}: fetch these", "s", timed(lambda: written.outputs("outputs"))[0], unpacking)


def main() -> None:
    """Measures both directories."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=30_000, help="how many small files; 0 skips them")
    parser.add_argument("--megabytes", type=int, default=500, help="of the large file; 0 skips it")
    options = parser.parse_args()
    if options.files:
        measure(f"{options.files:,} files of {SMALL_FILE_BYTES:,} bytes", options.files, SMALL_FILE_BYTES)
    if options.megabytes:
        measure(f"one file of {options.megabytes:,} MB", 1, options.megabytes * MB)


if __name__ == "__main__":
    main()
