"""Changing what a job asks for, and retrying a cancelled job, in the replicated state."""

import random

import pytest
from msgspec.structs import replace

from depalma.master.jobarchive import record
from depalma.master.state import commands as c
from depalma.master.state.queries.views import task_view
from depalma.master.state.steps import at_once
from depalma.model import Dependency
from depalma.model.submission.job_changes import JobChanges
from depalma.model.submission.sources import Source, SourceGroup

GIB = 1 << 30


@pytest.fixture(autouse=True)
def host(bench):
    yield bench.host("h1", slots=4)
    bench.check_snapshot()


def setting(bench, *jobs, **changes):
    return c.SetJobs("", tuple(job.id for job in jobs), bench.tick(), "ann", changes=JobChanges(**changes))


def retrying(bench, *jobs, **changes):
    ids = tuple(job.id for job in jobs)
    return c.RetryJobs("", ids, bench.tick(), "ann", JobChanges(**changes), cancelled=True)


def states(job):
    return [job.state_of(index) for index in range(job.total)]


def test_running_tasks_keep_their_resources_and_are_accounted_for_them(bench, host):
    job = bench.submit(2, memory_bytes=GIB)
    bench.assign((1, 0, 1))
    bench.ok(setting(bench, job, cpus=3, memory_bytes=2 * GIB))
    bench.assign((1, 1, 1))
    bench.check_snapshot()
    assert (host.used, host.taken) == (4, {"memory_bytes": 3 * GIB})
    assert [task_view(bench.state, job, index).memory_bytes for index in (0, 1)] == [GIB, 2 * GIB]
    bench.finish((1, 0, 1), (1, 1, 1), started_at=100.0, finished_at=110.0)
    assert (host.used, host.taken) == (0, {})
    assert record.use(record.pack(at_once(record.take(job)))).slot_s == 40


def test_a_quota_holds_for_the_new_request(bench):
    bench.ok(c.SetQuota("", "user", "ann", {"slots": 3}, bench.tick()))
    job = bench.submit(2, user="ann")
    bench.assign((1, 0, 1))
    bench.ok(setting(bench, job, cpus=3))
    assert bench.dispatch() == []
    bench.finish((1, 0, 1))
    assert bench.dispatch() == [("h1", (1, 1, 1))]


def test_a_task_grows_into_a_range_that_was_set_while_it_ran(bench, host):
    job = bench.submit(memory_bytes=GIB)
    bench.dispatch()
    bench.ok(setting(bench, job, memory_bytes=2 * GIB, memory_max_bytes=4 * GIB))
    for attempt, next_bytes in ((1, 2 * GIB), (2, 4 * GIB)):
        bench.finish((1, 0, attempt), outcome="failed", error_code="memory_limit")
        bench.dispatch()
        assert host.taken == {"memory_bytes": next_bytes}


def test_one_job_that_cannot_be_changed_leaves_all_unchanged(bench):
    jobs = bench.submit(), bench.submit(restartable=False)
    refusal = bench.refused(setting(bench, *jobs, memory_bytes=GIB, memory_max_bytes=2 * GIB))
    assert "only in a restartable job" in refusal.message
    assert jobs[0].spec.memory_bytes == 0


def test_a_limit_is_not_promised_where_an_old_agent_would_ignore_it(bench, host):
    job = bench.submit(timeout_s=10)
    bench.assign((1, 0, 1))
    bench.ok(c.HostUp("h1", "h1-1", replace(host.facts, version="0.6.0"), bench.tick()))
    assert bench.refused(setting(bench, job, timeout_s=99)).code == "host_too_old"


def test_a_start_can_be_brought_forward_but_not_delayed(bench):
    job = bench.submit(start_at=bench.now + 1000)
    assert "hold it" in bench.refused(setting(bench, job, start_at=bench.now + 2000)).message
    bench.ok(setting(bench, job, start_at=bench.now + 100))
    bench.ok(c.PassTime(bench.tick(200)))
    assert job.state() == "queued"


def test_a_cancelled_job_runs_again_what_had_not_succeeded(bench):
    job, waiter = bench.submit(6), bench.submit(after=(Dependency(1),))
    bench.dispatch()
    bench.finish((1, 0, 1), outcome="failed", exit_code=1)
    bench.cancel(1)
    assert "still being stopped" in bench.refused(retrying(bench, job)).message
    bench.finish((1, 1, 1), (1, 2, 1), outcome="cancelled", signal=15)
    bench.finish((1, 3, 1), usage=(2.0, 1024))
    order = list(job.finished_order)

    assert bench.ok(retrying(bench, job, cpus=0.5)) == (1, 2)

    assert list(job.finished_order) == order, "readers have cursors in this order"
    assert states(job) == ["queued"] * 3 + ["succeeded"] + ["queued"] * 2
    assert task_view(bench.state, job, 3).cpu_s == 2.0
    bench.finish(*(ref for _, ref in bench.dispatch()), exit_code=0)
    assert (job.state(), job.exit_code, waiter.state()) == ("succeeded", 0, "queued")


def test_a_cancelled_call_waits_again_for_the_results_that_it_takes(bench):
    call = {"kind": "function", "argv": (), "function": "m:f"}
    bench.submit(**call)
    job = bench.submit(2, **call, sources=(SourceGroup(0, 2, (Source(0, 1, 0),)),))
    bench.cancel(2)
    bench.ok(retrying(bench, job))
    assert bench.dispatch() == [("h1", (1, 0, 1))]
    bench.finish((1, 0, 1))
    assert states(job) == ["queued"] * 2


@pytest.mark.parametrize("deadline", ["start_within_s", "task_start_within_s"])
def test_an_old_start_deadline_does_not_cancel_it_again(bench, deadline):
    job = bench.submit(**{deadline: 50})
    bench.cancel(1)
    bench.ok(retrying(bench, job))
    bench.ok(c.PassTime(bench.tick(100)))
    assert job.state() == "queued"


@pytest.mark.parametrize("seed", range(40))
def test_changes_cancellations_and_retries_in_any_order(bench, host, seed):
    """The bench checks every invariant after each command. In the end, all can still succeed."""
    rng = random.Random(seed)
    bench.ok(c.SetQuota("", "user", "*", {"slots": 4}, bench.tick()))
    jobs = [
        bench.submit(5, retries=rng.randint(0, 1), memory_bytes=GIB, memory_max_bytes=4 * GIB),
        bench.submit(5, after=(Dependency(1, each=True),)),
        bench.submit(6, gang=2, retries=rng.randint(0, 1)),
        bench.submit(2, after=(Dependency(3, "any"),)),
    ]
    for _ in range(60):
        job = rng.choice(jobs)
        changes = rng.choice([{"cpus": rng.choice([0.5, 2])}, {"memory_bytes": 2 * GIB}, {"max_running": 2}, {}])
        commands = [
            setting(bench, job, **changes),
            retrying(bench, *rng.sample(jobs, rng.randint(1, 3)), **changes),
            c.CancelJobs("", (job.id,), bench.now),
            c.CancelTasks("", ((job.id, 1),), bench.now),
        ]
        if host.attempts and rng.random() < 0.6:
            outcome = rng.choice(["succeeded", "succeeded", "failed", "cancelled"])
            code = rng.choice(["", "memory_limit"]) if outcome == "failed" else ""
            bench.finish(rng.choice(list(host.attempts)), outcome=outcome, error_code=code)
        else:
            bench.do(rng.choice(commands))
        bench.dispatch()
    bench.check_snapshot()
    for _ in range(4):
        while bench.dispatch() or host.attempts:
            bench.finish(*host.attempts)
        bench.ok(retrying(bench, *jobs))
    assert {job.counts().succeeded == job.total for job in jobs} == {True}
