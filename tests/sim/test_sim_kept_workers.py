"""Kept workers pass their GPUs on while masters and hosts fail, and no card ever has two live holders."""

from __future__ import annotations

import pytest

from depalma.agent.core.events import ConfirmWorkersEnded
from depalma.agent.core.slot_executors import SlotExecutors
from depalma.testing.cluster import Violation
from tests.support.simulation import run

pytestmark = pytest.mark.timeout(600)
SEED = 10_003


def test_cards_change_hands_under_faults() -> None:
    assert run(SEED, jobs=True).faults["kept workers ended"]


def test_a_worker_that_outlives_its_claim_is_found_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SlotExecutors, "retire", lambda _, names, actions: actions.append(ConfirmWorkersEnded(names)))
    with pytest.raises(Violation, match="begins with GPUs"):
        run(SEED, jobs=True)
