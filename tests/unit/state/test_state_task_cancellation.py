"""Single tasks are cancelled, wherever they are, and the rest of their job goes on."""

from __future__ import annotations

import random
from typing import Any

import pytest

from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.queries.placement_reasons import explain
from depalma.model import Dependency


def cancel(bench: Any, job: Job, *indices: int) -> tuple[int, ...]:
    return bench.ok(c.CancelTasks("", tuple((job.id, index) for index in indices), bench.tick(), "ann"))


def states(job: Job) -> list[str]:
    return [job.state_of(job.first + position) for position in range(job.total)]


def test_waiting_tasks_end_at_once_and_the_others_run(bench: Any) -> None:
    bench.host()
    job = bench.submit(3, first_index=5)
    assert cancel(bench, job, 5, 7, 7) == ()
    assert states(job) == ["cancelled", "queued", "cancelled"]
    assert [event.task for event in bench.events() if event.kind == "task.cancelled"] == [5, 7]
    assert "cancelled by ann" in explain(bench.state, job, 5)
    bench.assign((job.id, 6, 1))
    bench.finish((job.id, 6, 1))
    assert cancel(bench, job, 5, 6) == (0, 1)
    assert (job.state(), states(job)) == ("cancelled", ["cancelled", "succeeded", "cancelled"])


@pytest.mark.parametrize("end", ["cancelled", "failed", "timed_out", "returned", "moved", "host lost"])
def test_a_task_on_a_host_never_runs_again(bench: Any, end: str) -> None:
    bench.host()
    job = bench.submit(2, retries=3)
    bench.assign((job.id, 0, 1))
    bench.start((job.id, 0, 1))
    cancel(bench, job, 0)
    assert states(job) == ["running", "queued"]
    bench.check_snapshot()
    if end == "host lost":
        bench.lose()
    else:
        bench.finish((job.id, 0, 1), outcome=end)
    assert states(job) == ["cancelled", "queued"]


def test_a_back_off_does_not_bring_it_back(bench: Any) -> None:
    bench.host()
    job = bench.submit(2, retries=1, backoff_s=10.0)
    bench.assign((job.id, 0, 1))
    bench.finish((job.id, 0, 1), outcome="failed")
    cancel(bench, job, 0)
    bench.ok(c.PassTime(bench.tick(100)))
    assert states(job) == ["cancelled", "queued"]


def test_its_gang_and_what_waits_for_it_go_with_it(bench: Any) -> None:
    gangs, first = bench.submit(4, gang=2), bench.submit(2)
    second = bench.submit(2, after=(Dependency(first.id, "ok", True),))
    bench.ok(c.CancelTasks("", ((gangs.id, 3), (first.id, 0), (second.id, 0)), bench.tick()))
    assert states(gangs) == ["queued", "queued", "cancelled", "cancelled"]
    assert states(second) == ["cancelled", "blocked"]


def test_a_job_that_waits_ends_with_its_last_task(bench: Any) -> None:
    job = bench.submit(1, start_at=bench.now + 1000)
    cancel(bench, job, 0)
    assert job.state() == "cancelled"


def test_one_that_is_unknown_spares_all(bench: Any) -> None:
    job = bench.submit(2)
    refusal = bench.refused(c.CancelTasks("", ((job.id, 0), (job.id, 2)), bench.tick()))
    assert (refusal.code, refusal.message) == ("unknown_task", "job 1 has no task 2; it has 0 to 1")
    assert bench.refused(c.CancelTasks("", ((job.id, 0), (9, 0)), bench.tick())).code == "unknown_job"


@pytest.mark.parametrize("seed", range(4))
def test_whatever_happens_nothing_that_was_cancelled_is_queued_again(bench: Any, make_fuzzer: Any, seed: int) -> None:
    rng = random.Random(seed)
    fuzzer = make_fuzzer(bench, rng)
    bench.host(slots=8)
    doomed: set[tuple[Job, int]] = set()
    for _ in range(30):
        for _ in range(8):
            bench.do(fuzzer.step_of_gangs() if seed % 2 else fuzzer.step())
            doomed = {(job, index) for job, index in doomed if job.outcome(index) is None}
            assert all(index in job.running for job, index in doomed)
        if live := [job for job in bench.state.jobs.values() if job.total and not job.is_final]:
            job = rng.choice([job for job in live if job.running and rng.random() < 0.7] or live)
            index = job.first + rng.randrange(job.total)
            cancel(bench, job, index)
            if job.outcome(index) is None:
                doomed.add((job, index))
