"""A retry brings back what was cancelled because of the failure, and nothing else."""

from __future__ import annotations

import random

import pytest

from depalma.master.state import commands as c
from depalma.model import Dependency


def run(bench, job, index=0, outcome="succeeded"):
    ref = (job.id, index, job.last_attempt(index) + 1)
    bench.assign(ref)
    bench.finish(ref, outcome=outcome)


def retry(bench, *jobs, **fields):
    answer = bench.ok(c.RetryJobs("", tuple(job.id for job in jobs), bench.tick(), **fields))
    bench.check_snapshot()
    return answer


def test_the_command_of_old_logs_brings_back_nothing(bench):
    bench.host("h1")
    first, second = bench.submit(), bench.submit(after=(Dependency(1),))
    run(bench, first, outcome="failed")
    assert retry(bench, first, revives_dependents=False) == (1,)
    assert second.state() == "cancelled"


def test_what_somebody_cancelled_stays_so_and_a_start_time_holds(bench):
    bench.host("h1")
    first, after = bench.submit(), (Dependency(1),)
    unwanted, array = bench.submit(after=after), bench.submit(3, after=after)
    late = bench.submit(after=after, start_at=bench.now + 1000)
    bench.cancel(unwanted.id)
    bench.ok(c.CancelTasks("", ((array.id, 1),), bench.tick()))
    run(bench, first, outcome="failed")

    assert retry(bench, first) == (first.id, array.id, late.id)
    run(bench, first)
    assert [array.state_of(index) for index in range(3)] == ["queued", "cancelled", "queued"]
    assert (unwanted.state(), late.state()) == ("cancelled", "blocked")
    bench.ok(c.PassTime(bench.now + 1000))
    assert late.state() == "queued"


@pytest.mark.parametrize("seed", range(25))
@pytest.mark.one_python
def test_any_graph_succeeds_in_order_if_its_failures_are_retried(bench, seed):
    rng = random.Random(seed)
    bench.host("h1")
    jobs = []
    for _ in range(6):
        sources = rng.sample(jobs, min(len(jobs), rng.randint(0, 3)))
        jobs.append(bench.submit(3, after=tuple(Dependency(one.id, "ok", rng.random() < 0.5) for one in sources)))
    while True:
        ready = [(job, index) for job in jobs for index in range(3) if job.state_of(index) == "queued"]
        failed = [job for job in jobs if job.counts().failed]
        if failed and (not ready or rng.random() < 0.2):
            retry(bench, *rng.sample(failed, rng.randint(1, len(failed))))
        elif ready:
            job, index = rng.choice(ready)
            for one in job.spec.after:
                source = jobs[one.job - 1]
                assert (source.state_of(index) if one.each else source.state()) == "succeeded"
            run(bench, job, index, rng.choice(["succeeded", "succeeded", "failed"]))
        else:
            break
    assert {job.state() for job in jobs} == {"succeeded"}
