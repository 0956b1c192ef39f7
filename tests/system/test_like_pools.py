"""The same programs run on `ProcessPoolExecutor` or loky and on Depalma, and the manual lists each difference."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.differences import Differences
from tests.system.one_master import small_cluster  # noqa: F401

SCRIPT = Path(__file__).parent / "originals/pools.py"
PROGRAMS = re.findall(r"@program\ndef (\w+)", SCRIPT.read_text())
TABLE = Differences("python/executors.md", "Differences from `ProcessPoolExecutor`")


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_does_what_it_does_on_the_original(program, environment, tmp_path):
    def run(side: str) -> str:
        here = tmp_path / side
        here.mkdir()
        argv = [sys.executable, SCRIPT, side, program, here]
        done = subprocess.run(argv, cwd=here, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    TABLE.judge(program, run("ours"), run("theirs"))


def test_each_row_of_the_manual_has_a_program():
    TABLE.check_rows(PROGRAMS)
