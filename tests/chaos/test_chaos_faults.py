"""Each fault in its short form on a real cluster under load. `bin/chaos` runs the whole forms."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos import variants
from chaos.scenarios import SCENARIOS
from chaos.waiting import TooLate
from tests.support.seeds import SEED

#: Times are stretched: this machine may run other things. What is broken stays broken on any machine.
SLACK = 3.0


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", SCENARIOS)
def test_fault(name: str, needs: Callable[..., None], tmp_path: Path) -> None:
    """No guarantee is broken. Only a run that was too slow, or had too little load, counts as a wait that timed out."""
    scenario = SCENARIOS[name]
    needs(*scenario.needs)
    try:
        report = scenario.execute(tmp_path, seed=SEED, whole=False, slack=SLACK)
    except (Exception, pytest.fail.Exception) as error:
        # Even after a timeout it must not be repeated: nobody has checked whether it lost a write.
        raise AssertionError("the run has ended without a verdict") from error

    text = "\n".join(report.lines())
    sys.stdout.write(text + "\n")  # `pytest -rP` shows what was measured
    if report.verdict in ("slow", "void"):
        raise TooLate(text)
    assert report.verdict == "pass", text


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("bug", "words"), [("early-deadline", "_cut_briefly"), ("stale-commit", "resumed from")])
def test_the_long_counters_find_a_planted_bug(bug, words, needs, tmp_path, monkeypatch):
    scenario = SCENARIOS["F30"]
    needs(*scenario.needs)
    monkeypatch.setenv(variants.BUG, bug)
    report = scenario.execute(tmp_path, seed=1, whole=False, slack=SLACK)
    assert report.verdict == "BROKEN"
    assert any(words in violation for violation in report.violations), report.violations
