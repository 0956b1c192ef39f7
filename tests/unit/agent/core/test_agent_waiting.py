"""Attempts that wait for their own tasks take no slot."""

from __future__ import annotations

from typing import Any

from depalma.agent.core.events import Disconnected, Recall, Recalled, StartWorker, StopWorker, WorkerReady
from depalma.model import JobSpec
from depalma.model.protocols.agents import Waiting

FUNCTION = JobSpec(kind="function", function="m:f")


def test_the_slot_is_free_only_while_a_leader_says_so(rig_of: Any) -> None:
    rig = rig_of(slots=1)
    rig.assign((1, 0, 1), (2, 0, 1), (3, 0, 1), (4, 0, 1))
    assert rig.launched(rig(Waiting(1, 1, ((1, 0, 1),)))) == [(2, 0, 1)]
    rig(Disconnected())
    assert rig.launched(rig.end((2, 0, 1))) == []
    rig.connect(term=2)
    assert rig.launched(rig(Waiting(1, 2, ((1, 0, 1),)))) == [(3, 0, 1)]
    assert rig.launched(rig.end((1, 0, 1))) == []


def test_nothing_stays_behind_a_task_that_waits(rig_of: Any) -> None:
    rig = rig_of(slots=1)
    worker = rig.one(rig.assign((1, 9, 1), spec=FUNCTION), StartWorker).worker
    rig(WorkerReady(worker))
    rig.end((1, 9, 1))
    assert rig.sent(rig.assign((1, 0, 1), (1, 1, 1), spec=FUNCTION)) == {worker: [(1, 0, 1), (1, 1, 1)]}

    assert rig(Waiting(1, 1, ((1, 0, 1),))) == [Recall(worker)]
    assert rig.sent(rig(Recalled(worker, ((1, 1, 1),)))) == {worker + 1: [(1, 1, 1)]}


def test_the_workers_of_a_deep_chain_do_not_stay(rig_of: Any) -> None:
    rig = rig_of(slots=1)
    chain = tuple((job, 0, 1) for job in range(1, 8))
    for depth, ref in enumerate(chain):
        rig(Waiting(1, 1, chain[:depth]))
        rig.one(rig.assign(ref, spec=FUNCTION), StartWorker)
    rig.end(*chain)
    assert list(map(type, rig(Waiting(1, 1, ())))) == [StopWorker] * 5
