#!/usr/bin/env python3
"""Today's Depalma beside a released one, in turns, so that what disturbs the machine disturbs both alike.

    benchmarks/releases.py 3de037e
    benchmarks/releases.py 3de037e --rounds 5 --only python_tasks,failover

Each round runs `run.py` and `cli.py` with the source of the release (from the history of this checkout), then with
today's. Prints one JSON line a figure: both medians, and `ratio`, today's speed by the release's: above 1 is faster.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parents[1]


def unpack(release: str, folder: Path) -> None:
    """Puts the package of a release into a folder."""
    archive = subprocess.run(["git", "-C", ROOT, "archive", release, "depalma"], stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


def measured(source: Path, options: argparse.Namespace, folder: Path) -> dict[str, float]:
    """Returns the figures of one round, in tasks a second or milliseconds."""
    environment = {**os.environ, "PYTHONPATH": str(source)}
    scripts = [["run.py", "--quick", "--only", options.only], ["cli.py", "--rounds", "10"]]
    figures: dict[str, float] = {}
    for script, *arguments in scripts:
        done = subprocess.run(
            [sys.executable, ROOT / "benchmarks" / script, *arguments],
            env=environment, cwd=folder, stdout=subprocess.PIPE, text=True, check=True,
        )  # fmt: skip
        for line in map(json.loads, done.stdout.splitlines()):
            if "call" in line:
                figures[f"depalmactl {line['call']}, ms"] = line["bare_ms"] + line["more_ms"]
            elif "benchmark" in line:
                figures[f"{line['benchmark']}, {line['unit']}"] = line["value"]
    return figures


def main() -> int:
    """Measures and prints. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", help="a commit of this checkout's history")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="python_tasks,command_tasks,latency,failover", help="measures of run.py")
    options = parser.parse_args()
    taken: defaultdict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    with tempfile.TemporaryDirectory(prefix="depalma-release-") as name:
        folder = Path(name)
        unpack(options.release, folder)
        for _ in range(options.rounds):
            for place, source in enumerate((folder, ROOT)):
                for figure, value in measured(source, options, folder).items():
                    taken[figure][place].append(value)
    for figure, (before, now) in taken.items():
        ratio = median(before) / median(now) if figure.endswith("ms") else median(now) / median(before)
        line = {"figure": figure, options.release: median(before), "today": median(now), "ratio": ratio}
        print(json.dumps({key: round(value, 3) if isinstance(value, float) else value for key, value in line.items()}))
    return 0


if __name__ == "__main__":
    sys.exit(main())
