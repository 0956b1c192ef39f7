"""Checkpoints that pass to another job, the wait for a retry, and failures that are alike."""

from __future__ import annotations

from typing import Any

from depalma.master.jobarchive import record
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_statistics import FailureGroups
from depalma.master.state.steps import at_once
from depalma.model import Dependency
from depalma.model.data.checkpoints import Checkpoint


def run(bench: Any, job: Job, index: int, saves: str = "", **report: object) -> None:
    ref = job.id, index, job.last_attempt(index) + 1
    bench.assign(ref)
    bench.start(ref)
    if saves:
        checkpoint = Checkpoint(saves * 64, 9, 1, False)
        bench.ok(c.CommitCheckpoint("h1", ref, job.running[index].fence, checkpoint, bench.tick()))
    bench.finish(ref, **report)


def heir_of(bench: Any, job: Job, count: int = 1, task: int | None = None, **spec: object) -> Job:
    after = (Dependency(job.id, "any", checkpoint=True, checkpoint_task=task),)
    return bench.submit(count, checkpoint="ckpt", after=after, **spec)


def first_versions(job: Job) -> str:
    return "".join("".join(job.resumption.digests_for(index))[0] for index in job.resumption.checkpoints)


def test_tasks_get_the_checkpoint_of_equal_index_or_the_chosen_one(bench: Any) -> None:
    bench.host()
    sweep = bench.submit(3, checkpoint="ckpt")
    waiting = heir_of(bench, sweep, 3)
    for index, saves in enumerate("abc"):
        run(bench, sweep, index, saves, outcome="timed_out")
    assert first_versions(waiting) == "abc"
    assert first_versions(heir_of(bench, sweep, 2, indices=(0, 2))) == "ac"
    assert first_versions(heir_of(bench, sweep, 2, task=1)) == "bb"
    assert first_versions(heir_of(bench, sweep, 2, task=1, hosts=2)) == "b"
    assert "has 3 tasks; name the task" in heir_of(bench, sweep).cancel_reason
    assert "no task with the index 3" in heir_of(bench, sweep, 4).cancel_reason
    bench.check_snapshot()


def test_without_a_checkpoint_the_job_does_not_start_afresh(bench: Any) -> None:
    bench.host()
    first = bench.submit(checkpoint="ckpt")
    second = heir_of(bench, first)
    run(bench, first, 0, outcome="failed", exit_code=1)
    assert second.state() == "cancelled"
    assert "task 1.0 has committed no checkpoint" in second.cancel_reason
    bench.ok(c.RetryJobs("", (first.id,), bench.tick()))
    run(bench, first, 0, "a")
    assert (second.state(), first_versions(second)) == ("queued", "a")


def test_waiting_for_a_retry_is_not_run_time(bench: Any) -> None:
    bench.host()
    job = bench.submit(retries=1)
    run(bench, job, 0, outcome="failed", exit_code=1)
    assert job.paused_until(bench.tick(600)) == 600
    bench.check_snapshot()
    run(bench, job, 0, outcome="failed", exit_code=1)
    bench.ok(c.RetryJobs("", (job.id,), bench.tick(3600)))
    run(bench, job, 0, outcome="failed", exit_code=1)
    run(bench, job, 0, outcome="failed", exit_code=1, error="exit code 1: KeyError: 1", exception="KeyError: 1")
    archived = record.pack(at_once(record.take(job)))
    assert record.use(archived).run_s == record.use(archived).attempt_s == 8
    assert (record.view(archived).paused_s, record.view(archived).cause) == (job.paused_s, "KeyError: 1")


def test_identical_messages_are_one_group_whatever_the_arguments(bench: Any) -> None:
    bench.host()
    job, groups = bench.submit(3), FailureGroups()
    for index, argument in enumerate(["1", "3", "nan"]):
        run(bench, job, index, outcome="failed", exit_code=1, error="exit code 1")
        groups.add(index, job.outcome(index), "loss is nan", argument)
    assert [(group.count, group.message) for group in groups.largest(5)] == [(3, "exit code 1: loss is nan")]
