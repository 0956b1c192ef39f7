"""Records what Debian's Slurm prints for the programs of tests/system/test_like_slurm.py. It needs root.

.venv/bin/python bin/record_slurm.py          the programs that are new or have changed
.venv/bin/python bin/record_slurm.py --all    all of them, which takes some minutes
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.support.real_slurm import missing_packages, real_slurm
from tests.support.slurm_programs import PROGRAMS, recorded_answers, save_answers

#: A program needs a queue of its own, and spends most of its time waiting for Slurm.
CLUSTERS = 8


def record(names: list[str]) -> dict[str, list[str]]:
    """Returns the answers of a new cluster, up to the first program that hangs."""
    answers = {}
    with tempfile.TemporaryDirectory() as directory, real_slurm(Path(directory)) as environ:
        try:
            for name in names:
                answers[name], _stderr = PROGRAMS[name].run(Path(directory), environ)
        except TimeoutError as error:
            sys.stderr.write(f"error: {error}\n")
    return answers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", action="store_true")
    answers = {} if parser.parse_args().all else recorded_answers()
    if packages := missing_packages():
        sys.exit(f"error: Slurm is missing; run: apt-get install --no-install-recommends {' '.join(packages)}")
    names = [name for name in PROGRAMS if name not in answers]
    shares = [names[first::CLUSTERS] for first in range(min(CLUSTERS, len(names)))]
    with ProcessPoolExecutor(CLUSTERS) as pool:
        for share in pool.map(record, shares):
            answers |= share
    save_answers(answers)
    if unanswered := PROGRAMS.keys() - answers.keys():
        sys.exit(f"error: Slurm has not answered {', '.join(sorted(unanswered))}")


if __name__ == "__main__":
    main()
