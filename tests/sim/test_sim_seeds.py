"""Many seeded runs: nothing acknowledged is lost, replicas never differ, they agree again after healing."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.agent_bugs import AGENT_BUGS
from tests.support.bugs import BUGS
from tests.support.seeds import SEED

#: several runs of a second each, on machines that do other things too
pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).parents[2]
SIMULATE = ROOT / "bin" / "simulate"


def simulate(*arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONHASHSEED": "0"}
    return subprocess.run(
        [sys.executable, str(SIMULATE), *arguments], capture_output=True, text=True, env=environment, check=False
    )


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_many_seeds_keep_every_promise_with_every_load_and_fault() -> None:
    done = simulate("--seeds", "200", "--start", str(SEED))

    assert done.returncode == 0, done.stdout + done.stderr
    assert "0 runs broke a promise" in done.stdout
    for said in ("3 replicas, JobLoad", "5 replicas, JobLoad", "3 replicas, LedgerLoad", "5 replicas, LedgerLoad"):
        assert said in done.stdout
    for fault in ("power lost", "EIO from", "ENOSPC", "bit flipped, noticed", "partition", "suspended", "clock jumped"):
        assert fault in done.stdout


def test_the_seeds_of_this_commit_keep_every_promise() -> None:
    done = simulate("--seeds", "24", "--start", str(SEED))

    assert done.returncode == 0, done.stdout + done.stderr
    assert "0 runs broke a promise" in done.stdout


def test_an_agent_rejoins_if_its_frozen_monitor_dies_while_it_is_cut_off() -> None:
    done = simulate("--seeds", "1", "--start", "258158913")

    assert done.returncode == 0, done.stdout + done.stderr


def test_fresh_seeds_are_named() -> None:
    """None of them is run, since a test's seeds follow from the commit."""
    done = simulate("--seeds", "0", "--fresh")

    assert "again: bin/simulate --start" in done.stdout
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_same_seed_is_the_same_run_in_any_process() -> None:
    def digests(*arguments: str) -> dict[str, str]:
        done = simulate("--digests", *arguments)
        lines = [line.split() for line in done.stdout.splitlines()]
        return {line[0]: line[1] for line in lines if len(line) == 2 and line[0].isdigit()}

    together = digests("--start", "500", "--seeds", "4", "--jobs", "2")
    apart = {}
    for seed in (503, 500):
        apart |= digests("--start", str(seed), "--seeds", "1", "--jobs", "1")

    assert len(together) == 4
    assert len(set(together.values())) == 4
    assert apart == {seed: together[seed] for seed in apart}


def test_a_seed_that_fails_fails_the_same_way_ten_times_out_of_ten() -> None:
    """In fresh processes: the same violation after the same events."""
    first = simulate("--seeds", "50", "--bug", "truncate-always", "--until-broken", "--jobs", "1")
    found = re.search(r"again: bin/simulate --start (\d+) --seeds 1", first.stdout)
    assert found, first.stdout + first.stderr
    arguments = ("--start", found[1], "--seeds", "1", "--jobs", "1", "--bug", "truncate-always", "--digests")
    with ThreadPoolExecutor(2) as pool:
        runs = list(pool.map(lambda _: simulate(*arguments), range(10)))

    told = {tuple(run.stdout.splitlines()[:2]) for run in runs}
    assert len(told) == 1
    digest, violation = told.pop()
    assert re.fullmatch(rf"{found[1]} [0-9a-f]{{32}}", digest)
    assert violation.startswith(f"seed {found[1]}: Violation: ")
    assert violation in first.stdout


#: Where the search for a bug begins, so that it is short: when the simulation changes, it only takes longer again.
NEAR = {
    "any-twin-taken": 73, "joined-ignored": 6, "lease-from-answer": 4, "lease-read": 2, "moved-at-lease": 162,
    "new-leader-impatient": 4, "no-sync": 1, "sent-before-commit": 76, "vote-not-stored": 13,
    "leader-deadline-earlier": 7, "monitor-deadline-later": 7, "stale-checkpoint-taken": 7,
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("bug", sorted([*BUGS, *AGENT_BUGS]))
def test_a_known_bug_is_found_within_200_seeds(bug: str) -> None:
    """A simulation that cannot fail proves nothing."""
    # With several processes others would still run seeds when one has found it.
    done = simulate("--seeds", "200", "--start", str(NEAR.get(bug, 0)), "--bug", bug, "--until-broken", "--jobs", "1")

    assert done.returncode == 1, done.stdout + done.stderr
    assert "1 runs broke a promise" in done.stdout
    assert ": Violation: " in done.stdout
