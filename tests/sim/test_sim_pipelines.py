"""Some seeds run pipelines, whose tasks have to get the right results under all faults."""

from __future__ import annotations

from typing import Any

import pytest

from depalma.master.leader import task_messages
from depalma.model.submission.sources import Source
from depalma.testing.cluster import Violation
from tests.support.simulation import Simulation, run

SEEDS = range(10_005, 10_045, 10)


@pytest.mark.parametrize("seed", SEEDS)
def test_pipelines_end_under_faults(seed: int) -> None:
    simulation = Simulation(seed)
    assert simulation.go().load == "PipelineLoad"
    assert any(simulation.load.hosts.executions.source_results.values())


def test_a_leader_that_mixes_up_results_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with_results = task_messages.with_results

    def with_other_keys(state: Any, assignment: Any, sources: Any) -> Any:
        return with_results(state, assignment, [Source(one.key + 1, one.job, one.task) for one in sources])

    monkeypatch.setattr(task_messages, "with_results", with_other_keys)
    with pytest.raises(Violation, match="began with the results of"):
        list(map(run, SEEDS))
