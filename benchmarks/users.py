#!/usr/bin/env python3
"""What permissions and the audit log cost a submit: a release without them beside today's, in short turns of one run.

    benchmarks/users.py 0.3

Each side has a cluster and a client of its own code, and submits held jobs one after the other. Prints one JSON line a
side. `ratio` is its speed by the release's, `cpu_ratio` the same by the processor time of client and masters.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from releases import ROOT, unpack

SUBMITS_A_TURN = 100
SIDE = f"""
import sys, time, psutil, depalma

def cpu_s():
    return time.process_time() + sum(sum(psutil.Process(one.pid).cpu_times()[:2]) for one in cluster.processes)

with depalma.LocalCluster(masters=int(sys.argv[2]), agents=0) as cluster, cluster.client() as client:
    if sys.argv[1] == "personal":
        client = depalma.Client(cluster.masters, token=client.add_user("ann").token)
    for _ in sys.stdin:
        began_s = time.perf_counter()
        for _ in range({SUBMITS_A_TURN}):
            client.command(["true"], hold=True)
        print(time.perf_counter() - began_s, cpu_s(), flush=True)
"""


def turn(side: subprocess.Popen[str]) -> tuple[float, float]:
    """Returns the seconds of one turn, and the processor seconds so far."""
    assert side.stdout is not None
    print(file=side.stdin, flush=True)
    took_s, cpu_s = map(float, side.stdout.readline().split())
    return took_s, cpu_s


def main() -> None:
    """Measures and prints."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="a commit of this checkout's history")
    parser.add_argument("--turns", type=int, default=100)
    parser.add_argument("--masters", default="3")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="depalma-release-") as directory, ExitStack() as running:
        unpack(options.release, Path(directory))
        sides = {}
        for name, source in {"release": directory, "shared": str(ROOT), "personal": str(ROOT)}.items():
            side = subprocess.Popen(
                [sys.executable, "-c", SIDE, name, options.masters], env={**os.environ, "PYTHONPATH": source},
                cwd=source, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            )  # fmt: skip
            sides[name] = running.enter_context(side)
            turn(side)
        first, *rounds = [{name: turn(side) for name, side in sides.items()} for _ in range(options.turns + 1)]
    cpu_s = {name: rounds[-1][name][1] - first[name][1] for name in sides}
    for name in sides:
        figures = {
            "submit_us": round(median(each[name][0] for each in rounds) / SUBMITS_A_TURN * 1e6),
            "ratio": round(median(each["release"][0] / each[name][0] for each in rounds), 3),
            "cpu_us": round(cpu_s[name] / options.turns / SUBMITS_A_TURN * 1e6),
            "cpu_ratio": round(cpu_s["release"] / cpu_s[name], 3),
        }
        print(json.dumps({"side": name, **figures}))


if __name__ == "__main__":
    main()
