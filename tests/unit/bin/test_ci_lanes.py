"""The shell of .ci/run fails for a part that fails, wherever that happens, and for what root cannot install."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.long  # of the tests, not of the product

ROOT = Path(__file__).parents[3]
HEAD = """
set -euo pipefail
. bin/environment.sh; . .ci/install.sh; . .ci/lanes.sh
records=$1
trap stop_lanes EXIT
good() { echo all is well; }
fine() { good; }
bad() { echo the cause; false; echo not reached; }
endless() { sleep 600; }
"""


def run(records, script):
    argv = ["bash", "-c", HEAD + script, "bash", records]
    return subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)


def test_parts_that_pass_are_shown_and_timed(tmp_path):
    # Parts of one name share a log, so they must not run side by side.
    done = run(tmp_path, "begin_lane good good; begin_lane fine; join_lanes; print_times; require_no_failure")

    assert (done.returncode, done.stdout.count("all is well")) == (0, 3)
    assert (done.stdout.count("\ngood  "), done.stdout.count("\nfine  ")) == (2, 1)


def test_a_part_may_have_an_argument(tmp_path):
    done = run(tmp_path, 'greet() { echo "hello $1"; }; begin_lane greet:ann; join_lanes; print_times')

    assert (done.returncode, done.stdout.count("hello ann\n"), done.stdout.count("\ngreet:ann  ")) == (0, 1, 1)


def test_a_failure_in_the_middle_of_a_part_ends_all_lanes(tmp_path):
    done = run(tmp_path, "begin_lane endless good; begin_lane bad good; join_lanes; good")

    assert done.returncode == 1
    assert "have failed (see above): bad" in done.stderr
    assert "the cause" in done.stdout
    assert "not reached" not in done.stdout
    assert "all is well" not in done.stdout


def test_a_run_that_keeps_going_fails_in_the_end(tmp_path):
    done = run(tmp_path, "keep_going=1; begin_lane bad good; join_lanes; good; print_times; require_no_failure")

    assert (done.returncode, done.stdout.count("all is well")) == (1, 2)
    assert "\nbad  " in done.stdout


def test_only_a_part_that_has_passed_is_left_out_the_next_time(tmp_path):
    def run_anew(name, script):
        (tmp_path / name).mkdir()
        return run(tmp_path / name, f"keep_going=1 passed={tmp_path}; {script}; join_lanes; require_no_failure")

    cut_off = 'cut() { touch "$records/begun"; endless; }; begin_lane good bad cut'
    run_anew("first", f'{cut_off}; until [ -e "$records/begun" ]; do sleep 0.01; done; exit')
    done = run_anew("second", "bad() { echo mended; }; cut() { echo whole; }; begin_lane good bad cut")

    assert done.returncode == 0
    assert "good has passed before" in done.stdout
    assert [done.stdout.count(text) for text in ("all is well", "mended", "whole")] == [0, 1, 1]


def test_a_lane_that_is_killed_fails(tmp_path):
    assert run(tmp_path, "begin_lane endless; kill -KILL -- -$!; join_lanes").returncode == 1


@pytest.mark.parametrize(("account", "code"), [(0, 1), (1000, 0)])
def test_a_missing_python_fails_only_for_root(tmp_path, account, code):
    done = run(tmp_path, f"id() {{ echo {account}; }}; micromamba() {{ false; }}; install_python 3.99")

    assert done.returncode == code
    assert "missing" in done.stderr


@pytest.mark.parametrize(("part", "needed_gib", "is_named"), [("bad", 10**9, 1), ("bad", 0, 0), ("good", 10**9, 0)])
def test_a_failed_run_names_a_disk_that_is_nearly_full(tmp_path, part, needed_gib, is_named):
    done = run(tmp_path, f'keep_going=1; run_part {part}; name_full_disk "$records" {needed_gib}')

    assert (done.returncode, done.stdout.count(f"The disk of {tmp_path} has only")) == (0, is_named)
