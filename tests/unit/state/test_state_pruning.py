"""Pruned tasks in the replicated state, and what they mean for their job and for those that wait for it."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from depalma.master.jobarchive import record
from depalma.master.leader.job_outputs import files_of
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.resumption import Resumption
from depalma.master.state.snapshot import codec
from depalma.master.state.snapshot.pieces import AnyPiece, JobsPiece, StatePiece
from depalma.master.state.steps import at_once
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.output.ranking import standing
from depalma.model.output.reported_values import packed_values
from tests.unit.state.conftest import stopping


def states(job: Job) -> list[str]:
    return [job.state_of(index) for index in range(job.total)]


def running(bench: Any, count: int = 2, **spec: object) -> Job:
    bench.host(slots=count)
    job: Job = bench.submit(count, **spec)
    bench.assign(*((job.id, index, 1) for index in range(count)))
    return job


def prune(bench: Any, job: Job, *indices: int) -> tuple[int, ...]:
    return bench.ok(c.PruneTasks("", tuple((job.id, index) for index in indices), bench.tick(), "ann"))


def test_the_rungs_of_ended_and_running_trials_are_in_the_snapshot(bench: Any) -> None:
    job = running(bench, 3, prune="-accuracy")
    bench.finish((job.id, 0, 1), rungs=((0, 0.5), (1, 0.9)))
    reached = (((job.id, 1, 1), ((0, 0.6),)), ((job.id, 2, 1), ((0, None),)), ((job.id, 1, 7), ((0, 0.1),)))
    for _ in range(2):
        bench.ok(c.ReachRungs("h1", reached, bench.tick()))
        assert stopping(job, "pruned") == [2]
    bench.check_snapshot()


@pytest.mark.parametrize("end", ["pruned", "failed", "timed_out", "returned", "moved", "host lost"])
def test_a_marked_task_ends_as_pruned_and_never_runs_again(bench: Any, end: str) -> None:
    job = running(bench, retries=3)
    bench.finish((job.id, 1, 1))
    assert prune(bench, job, 0, 1) == (1,)
    if end == "host lost":
        bench.lose()
    else:
        bench.finish((job.id, 0, 1), outcome=end, signal=15)
    bench.do(c.RetryJobs("", (job.id,), bench.tick(), "ann", cancelled=True))
    assert (job.state(), job.exit_code, states(job)) == ("succeeded", 0, ["pruned", "succeeded"])
    assert job.outcome(0).error.startswith("pruned by ann")
    bench.check_snapshot()
    archived = record.pack(at_once(record.take(job)))
    assert record.view(archived).tasks == job.counts()
    assert record.use(archived).succeeded == 2


def test_the_first_trial_that_succeeds_without_the_name_fails_the_job(bench: Any) -> None:
    bench.host(slots=3)
    job = bench.submit(4, prune="-acc", retries=2)
    bench.assign(*((job.id, index, 1) for index in range(3)))
    bench.finish((job.id, 2, 1), outcome="failed")
    bench.finish((job.id, 0, 1), values=packed_values({"val_acc": 1.0}, {}))
    assert job.cancelled
    bench.finish((job.id, 1, 1), outcome="cancelled")
    assert (job.state(), states(job)) == ("failed", ["failed", "cancelled", "cancelled", "cancelled"])
    assert job.outcome(0).error.endswith("acc, which --prune names; reported: val_acc")
    bench.check_snapshot()


def test_a_trial_may_give_up_once_another_has_reported_the_name(bench: Any) -> None:
    job = running(bench, prune="loss")
    bench.finish((job.id, 0, 1), values=packed_values({"loss": None}, {}))
    bench.check_snapshot()
    bench.finish((job.id, 1, 1))
    assert job.state() == "succeeded"


def test_a_marked_task_that_ends_by_itself_has_succeeded(bench: Any) -> None:
    job = running(bench, 1)
    prune(bench, job, 0)
    bench.finish((job.id, 0, 1))
    assert (states(job), stopping(job, "pruned")) == (["succeeded"], [])


def test_the_next_steps_go_on_without_the_pruned_trials(bench: Any) -> None:
    job = running(bench, outputs=("model",))
    each = bench.submit(2, after=(Dependency(job.id, each=True),))
    further = bench.submit(2, after=(Dependency(each.id, each=True),))
    anyway = bench.submit(2, after=(Dependency(job.id, "any", each=True),))
    whole, one = bench.submit(after=(Dependency(job.id),)), bench.submit(after=(Dependency(job.id, task=0),))
    prune(bench, job, 0)
    files = Payload(digest="a" * 64, size_bytes=1)
    bench.finish((job.id, 0, 1), outcome="pruned", outputs=files)
    bench.finish((job.id, 1, 1), outputs=files)
    assert [states(each), states(further)] == [["pruned", "queued"], ["pruned", "blocked"]]
    assert states(anyway) + states(whole) + states(one) == ["queued"] * 4
    assert [part.directory for part in files_of(job).stored] == ["1"]
    assert files_of(job, 0).stored
    bench.check_snapshot()


def test_a_pruned_trial_ranks_behind_finished_ones_and_before_failed_ones() -> None:
    losses = {"failed": 0.1, "pruned": 0.2, "succeeded": 0.3}
    order = sorted(losses, key=lambda state: standing(0, state, {"loss": losses[state]}, "loss", descending=False))
    assert order == ["succeeded", "pruned", "failed"]


@pytest.mark.parametrize("spec", [*({"prune": name} for name in ("-", "a=b", "step", "x" * 999)), {"gang": 2}])
def test_what_could_never_be_pruned_is_refused(bench: Any, spec: dict[str, Any]) -> None:
    wrong = JobSpec(kind="command", argv=("true",), count=2, **{"prune": "loss", **spec})
    assert bench.refused(c.SubmitJob("", wrong, bench.tick())).message.startswith("prune")


def test_a_member_of_a_gang_cannot_be_pruned(bench: Any) -> None:
    job = bench.submit(2, gang=2)
    assert "gangs" in bench.refused(c.PruneTasks("", ((job.id, 0),), bench.tick())).message


def test_the_reasons_to_stop_in_a_snapshot_of_format_3_become_orders(bench: Any) -> None:
    job = running(bench, 3)
    first, *rest = bench.machine.snapshot()
    pieces = [msgpack.decode(data, type=AnyPiece) for data in rest]
    (old,) = (record for piece in pieces if isinstance(piece, JobsPiece) for record in piece.jobs)
    old.cancelling = [(0, "cancelled by ann")]
    old.resumption = Resumption(requeuing={0: "queued again by ann"}, pruning={0: "pruned by ann", 1: "pruned by ann"})
    state, _ = codec.decode(map(msgpack.encode, [replace(msgpack.decode(first, type=StatePiece), format=3), *pieces]))

    bench.ok(c.PruneTasks("", ((job.id, 0), (job.id, 1)), bench.tick(), "ann"))
    bench.ok(c.RequeueTasks("", job.id, (0,), bench.tick(), "ann"))
    bench.ok(c.CancelTasks("", ((job.id, 0),), bench.tick(), "ann"))
    assert [len(attempt.stop_orders) for attempt in job.running.values()] == [3, 1, 0]
    assert (state.jobs[job.id].running, state.jobs[job.id].resumption) == (job.running, Resumption())
