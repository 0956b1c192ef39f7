#!/usr/bin/env python3
"""Adds a data set of large files and one of many files, changes 1 % of each, and runs tasks with them.

    benchmarks/data_sets.py
    benchmarks/data_sets.py --gigabytes 10 --files 200000

The cluster has one master and one host, with `copies: 1`, because all share one disk. That disk (TMPDIR) needs room for
six times the data. What travels is counted on the loopback interface, in both directions and with all overhead, so
nothing else should use it meanwhile.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil
from rows import print_row

from depalma import LocalCluster

MB = 1_000_000
LARGE_FILES = 4
#: A file that is younger when it is added is read again the next time.
SETTLE_S = 2.0


class Cost(NamedTuple):
    """What a step has taken."""

    seconds: float
    moved_bytes: int


def cost_of(step: Callable[[], object]) -> Cost:
    """Runs a step."""
    began_s, before = time.monotonic(), psutil.net_io_counters(pernic=True)["lo"]
    step()
    return Cost(time.monotonic() - began_s, psutil.net_io_counters(pernic=True)["lo"].bytes_sent - before.bytes_sent)


def write_large_files(directory: Path, megabytes: int, *, changing: bool) -> None:
    """Writes the files, or overwrites a hundredth in the middle of each."""
    file_bytes = megabytes * MB // LARGE_FILES
    for number in range(LARGE_FILES):
        with open(directory / f"shard-{number}", "r+b" if changing else "wb") as file:
            file.seek(file_bytes // 2 if changing else 0)
            for _ in range(1 if changing else 100):
                file.write(random.randbytes(file_bytes // 100))


def write_small_files(directory: Path, count: int, file_bytes: int, *, changing: bool) -> None:
    """Writes the files, or every hundredth one anew."""
    for number in range(0, count, 100 if changing else 1):
        path = directory / f"class-{number // 1000}" / f"sample-{number}.bin"
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(random.randbytes(file_bytes))


def copy_and_sync(source: Path, target: Path) -> None:
    """Writes the bytes of all files into one, which is the least that a machine does to keep a new version."""
    with target.open("wb") as copy:
        for path in filter(Path.is_file, source.rglob("*")):
            with path.open("rb") as file:
                shutil.copyfileobj(file, copy)
        copy.flush()
        os.fsync(copy.fileno())


def peak_bytes(pid: int) -> int:
    """Returns the most memory that a running process has had."""
    (kibibytes,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) * 1024


def measure(label: str, size_bytes: int, write: Callable[..., None]) -> None:
    """Prints the figures of one data set."""
    settings = {"copies": 1, "host_data_bytes": shutil.disk_usage(tempfile.gettempdir()).total}
    with (
        tempfile.TemporaryDirectory() as name,
        LocalCluster(masters=1, agents=1, settings=settings) as cluster,
        cluster.client() as client,
    ):
        source = Path(name, "source")
        source.mkdir()
        peaks = []

        def add() -> None:
            options = ["-q", "--masters", cluster.masters[0], "--token-file", cluster.token_file]
            words = [sys.executable, "-m", "depalma.ctl", *options, "data", "add", "measured", str(source)]
            pid = os.posix_spawn(sys.executable, words, os.environ | {"XDG_CACHE_HOME": name})
            _, status, usage = os.wait4(pid, 0)
            if status:
                sys.exit("the data set could not be added")
            peaks.append(usage.ru_maxrss * 1024)

        def run_task() -> None:
            list(client.command(["test", "-d", "measured"], data=["measured"]).results())

        write(source, changing=False)
        time.sleep(SETTLE_S)
        added, first_task, next_task = cost_of(add), cost_of(run_task), cost_of(run_task)
        unchanged = cost_of(add)
        write(source, changing=True)
        added_again, fetched_again = cost_of(add), cost_of(run_task)
        peaks += [peak_bytes(process.pid) for process in cluster.processes if process.pid]
        copied = cost_of(partial(copy_and_sync, source, Path(name, "copy")))
    # Large files may go straight to the host. Others make two hops, to the master and from there to the host.
    percent = 100 * (added_again.moved_bytes + fetched_again.moved_bytes) / size_bytes
    print_row(f"{label}: add it", "s", added.seconds)
    print_row(f"{label}: the first task on a host", "s", first_task.seconds)
    print_row(f"{label}: a task on a host that has it", "s", next_task.seconds)
    print_row(f"{label}: add it unchanged", "s", unchanged.seconds)
    others = {"copying and syncing it": copied.seconds}
    print_row(f"{label}: add it after a change of 1 %", "s", added_again.seconds, others)
    print_row(f"{label}: what travels after that change, until the host has it", "%", percent)
    print_row(f"{label}: peak memory of the largest process", "MB", max(peaks) / MB)


def main() -> None:
    """Measures both data sets."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=0.4, help="of the data set of large files; 0 skips it")
    parser.add_argument("--files", type=int, default=20_000, help="in the data set of small files; 0 skips it")
    parser.add_argument("--file-bytes", type=int, default=1000, help="of each small file")
    options = parser.parse_args()
    if options.gigabytes:
        megabytes = round(options.gigabytes * 1000)
        label = f"a data set of {options.gigabytes:g} GB"
        measure(label, megabytes * MB, partial(write_large_files, megabytes=megabytes))
    if options.files:
        label = f"a data set of {options.files:,} files of {options.file_bytes:,} bytes"
        write = partial(write_small_files, count=options.files, file_bytes=options.file_bytes)
        measure(label, options.files * options.file_bytes, write)


if __name__ == "__main__":
    main()
