"""Some seeds run pipelines, whose tasks have to get the right results under all faults."""

from __future__ import annotations

from typing import Any

import pytest

from depalma.master.leader import task_messages
from depalma.master.state.handlers import lost_results
from depalma.model.submission.sources import Source
from depalma.testing.cluster import Violation
from tests.support.simulation import Simulation, run

SEEDS = range(10_005, 10_045, 10)


@pytest.mark.parametrize("seed", SEEDS)
def test_pipelines_end_although_results_are_lost(seed: int) -> None:
    simulation = Simulation(seed)
    assert simulation.go().load == "PipelineLoad"
    succeeded = simulation.load.hosts.executions.succeeded
    computed_again = len(succeeded) - len({ref[:2] for ref in succeeded})
    assert computed_again > 0


def test_a_leader_that_mixes_up_results_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with_results = task_messages.with_results

    def with_other_keys(state: Any, assignment: Any, sources: Any) -> Any:
        return with_results(state, assignment, [Source(one.key + 1, one.job, one.task) for one in sources])

    monkeypatch.setattr(task_messages, "with_results", with_other_keys)
    with pytest.raises(Violation, match="began with the results of"):
        list(map(run, SEEDS))


def test_a_state_that_computes_nothing_again_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lost_results, "_obstacle", lambda job, task: "is gone")
    with pytest.raises(Violation, match="cancelled without a failure"):
        list(map(run, SEEDS))
