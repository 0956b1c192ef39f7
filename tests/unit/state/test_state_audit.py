"""Commands with an origin: the same outcomes as without, and one entry each in a ring that tasks do not touch."""

from __future__ import annotations

import random
from typing import Any

from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.master.state.machine import ClusterStateMachine
from tests.unit.state.fuzzed_values import fuzzed
from tests.unit.state.kind_examples import ACCEPTED, SECRET, SPEC, set_stage

ANN = Origin("ann", True, "a" * 12, "10.0.0.1")


def test_an_origin_changes_no_outcome(bench: Any) -> None:
    set_stage(bench)
    rng, stage = random.Random(1), list(bench.machine.snapshot())
    plain, signed = ClusterStateMachine(), ClusterStateMachine()
    for make in ACCEPTED.values():
        for command in (*(fuzzed(make(bench), rng) for _ in range(5)), make(bench)):
            plain.restore(stage)
            signed.restore(stage)
            data = c.encode(command, ANN)
            outcome = signed.apply(data, 1)
            assert outcome == plain.apply(c.encode(command), 1)
            assert len(signed.state.audit) == isinstance(outcome, c.Applied)
            assert SECRET not in str(signed.state.audit)
        assert c.decode(data) == c.LogEntry(command, ANN)


def test_tasks_flush_the_events_and_not_the_record(bench: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("depalma.master.state.event_log.KEEP_EVENTS", 2)
    bench.host()
    for machine in (bench.machine, bench.twin):
        machine.apply(c.encode(c.SubmitJob("", SPEC, 1.0), ANN), 1)
    bench.assign((1, 0, 1), (1, 1, 1))
    bench.finish((1, 0, 1), (1, 1, 1))
    bench.check_snapshot()
    assert "job.submitted" not in bench.kinds()
    assert [(entry.person, entry.action, entry.target) for entry in bench.twin.state.audit] == [
        ("ann", "job.submit", "1")
    ]
