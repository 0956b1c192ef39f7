"""A sweep of twelve small trials that share a card, beside `xargs -P 12`. Needs an NVIDIA card and twelve cores.

`python benchmarks/real_gpu.py PYTHON`, where PYTHON has PyTorch.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from pathlib import Path

from rows import print_row

from depalma import LocalCluster

TRAIN = Path(__file__).parents[1] / "tests/gpu/programs/train.py"
ROUNDS = 2
#: The steps of each trial.
TRIALS = [str(1000 + number) for number in range(12)]


def by_xargs(python: str) -> float:
    began_s = time.perf_counter()
    words = ["xargs", "-P", "12", "-I", "{}", python, TRAIN, "{}", "16"]
    subprocess.run(words, input="\n".join(TRIALS), text=True, stdout=subprocess.DEVNULL, check=True)
    return time.perf_counter() - began_s


def by_depalma(cluster: LocalCluster, python: str) -> float:
    ctl = [sys.executable, "-m", "depalma.ctl", "--masters", ",".join(cluster.masters)]
    words = [*ctl, "--token-file", cluster.token_file, "map", "--wait", "--gpus", "0.08", f"{python} {TRAIN} {{}} 16"]
    began_s = time.perf_counter()
    subprocess.run([*words, ":::", *TRIALS], stdin=subprocess.DEVNULL, capture_output=True, check=True)
    return time.perf_counter() - began_s


def main(python: str) -> None:
    subprocess.run([python, TRAIN, "1", "1"], stdout=subprocess.DEVNULL, check=True)  # fills the page cache
    with LocalCluster(masters=3, agents=1, slots=12) as cluster:
        rounds = [(by_depalma(cluster, python), by_xargs(python)) for _ in range(ROUNDS)]
    ours, theirs = map(statistics.median, zip(*rounds, strict=True))
    print_row("twelve small trainings that share a card", "s", ours, {"xargs -P 12": theirs})


if __name__ == "__main__":
    main(sys.argv[1])
