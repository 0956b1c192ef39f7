"""Calls one at a time under all faults: their orders leave ahead of the state, which a busy queue hardly ever sees."""

from __future__ import annotations

import os

import pytest

from depalma.leader.first_assignment import FirstAssignment
from depalma.model import JobSpec
from depalma.state.commands import SubmitJob
from depalma.testing import job_load
from depalma.testing.sim_processes import SURE
from depalma.testing.simulation import Simulation

#: `FIRST:END`, to try others.
SEEDS = range(*map(int, os.environ.get("DEPALMA_LONE_SEEDS", "0:3").split(":")))


class LoneCaller(job_load.JobClient):
    def _next(self) -> None:
        self.is_waiting, self._operation, self._job = False, None, None
        if self._load.active:
            self._requests += 1
            name = self._load.name_of_next_job()
            spec = JobSpec(kind="function", function=SURE, name=name)
            self._begin("submit", (1, True), lambda at: SubmitJob(name, spec, at), name)


@pytest.mark.timeout(120 + 10 * len(SEEDS))
def test_every_promise_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_load, "JobClient", LoneCaller)
    monkeypatch.setattr(job_load, "CLIENTS", 1)
    monkeypatch.setattr(job_load, "PAUSE_S", 0.1)
    ahead, send_ahead = [], FirstAssignment._send_ahead
    monkeypatch.setattr(FirstAssignment, "_send_ahead", lambda *given: ahead.append(send_ahead(*given)))

    for seed in SEEDS:
        Simulation(seed, jobs=True).go()

    assert len(ahead) > 2 * len(SEEDS)
