"""A kept worker has one process at a time, and its end is confirmed only when that is gone."""

from __future__ import annotations

from depalma.agent.core import events as ev
from depalma.model import JobSpec
from depalma.model.protocols.agents import Assign, Assignment, EndWorkers, JobTemplate

NAME = (1, 0, 1)
GONE = ev.WorkerEnded(1, (), "killed", None, 9, 0.0)


def call(index: int, job: int = 1) -> Assign:
    spec = JobSpec(kind="function", function="m:f", gpus=1, env={"VERSION": str(job)})
    return Assign(1, 1, (JobTemplate(job, spec, 0, ""),), (Assignment(job, index, 1, 1, gpus=(0,), worker=NAME),))


def test_a_call_waits_for_its_worker_without_holding_up_others(rig_of):
    rig = rig_of(slots=4)
    assert rig.sent(rig(call(0))) == {1: [NAME]}
    assert rig(call(1)) == []
    assert rig.launched(rig.assign((2, 0, 1))) == [(2, 0, 1)]
    assert rig.outcomes(rig(ev.Tick(), after_s=3.0)) == {(1, 1, 1): "returned"}


def test_other_code_starts_only_after_the_old_process_has_ended(rig_of):
    rig = rig_of()
    rig(call(0))
    rig.end(NAME)
    assert rig(call(0, job=2)) == [ev.StopWorker(1, 0.0)]
    assert rig.sent(rig(GONE)) == {2: [(2, 0, 1)]}


def test_the_end_is_confirmed_after_the_process_and_again_to_the_next_leader(rig_of):
    rig = rig_of()
    rig(call(0))
    rig.end(NAME)
    assert rig(EndWorkers((NAME,))) == [ev.StopWorker(1, 0.0)]
    assert rig(GONE) == [ev.ConfirmWorkersEnded((NAME,))]
    assert rig(EndWorkers((NAME,))) == [ev.ConfirmWorkersEnded((NAME,))]
