"""Tasks with `reuse` in the replicated state."""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.leader.reuse.index import KeyIndex
from depalma.master.state import commands as c
from depalma.master.state.snapshot.new_cluster import blobs_of
from depalma.master.state.steps import at_once
from depalma.model import Dependency, Payload
from tests.unit.state.conftest import stopping
from tests.unit.state.reuse_makers import comparison

OUTPUTS = Payload(digest="b" * 64, size_bytes=9)


def succeeded_job(bench, count=1, **spec):
    job = bench.submit(count, reuse=True, **spec)
    bench.ok(comparison(bench, job))
    bench.finish(*(ref for _, ref in bench.dispatch()), outputs=OUTPUTS, exit_code=0)
    return job


def test_a_task_starts_only_once_it_has_been_compared(bench):
    bench.host("h1")
    job = bench.submit(reuse=True)

    assert bench.dispatch() == []
    assert bench.assign((job.id, 0, 1)).refused == (((job.id, 0, 1), "not_compared"),)
    bench.ok(comparison(bench, job))
    assert bench.dispatch() == [("h1", (job.id, 0, 1))]


def test_a_reused_result_outlives_the_job_that_has_computed_it(bench):
    bench.host("h1")
    first, second, third = succeeded_job(bench), bench.submit(reuse=True), bench.submit(reuse=True)
    bench.ok(comparison(bench, second))
    bench.ok(c.ForgetJobs((first.id,), bench.tick()))
    bench.ok(comparison(bench, third))

    assert (third.state(), third.outcome(0).outputs, third.origin_of(0)) == ("succeeded", OUTPUTS, (first.id, 0))
    assert OUTPUTS.digest in blobs_of(bench.state)


def test_no_task_of_a_job_that_lacks_its_outputs_is_reused(bench):
    bench.host("h1")
    job, index = bench.submit(2, reuse=True, outputs=("*.csv",)), KeyIndex()
    bench.ok(comparison(bench, job))
    bench.finish(*(ref for _, ref in bench.dispatch()))
    at_once(index.add_jobs([job]))

    assert (job.state(), job.state_of(0)) == ("failed", "succeeded")
    assert not list(index.find(bench.state.jobs, job.keys.key_of(0)))


def test_a_job_that_reuses_only_tasks_without_outputs_fails_and_can_be_retried(bench):
    bench.host("h1")
    bench.ok(comparison(bench, bench.submit(2, reuse=True, outputs=("*.csv",))))
    without, with_outputs = (ref for _, ref in bench.dispatch())
    bench.finish(without)
    bench.finish(with_outputs, outputs=OUTPUTS)
    job = bench.submit(reuse=True, outputs=("*.csv",))

    bench.ok(comparison(bench, job))
    assert (job.state(), job.counts().reused) == ("failed", 1)
    bench.check_snapshot()
    bench.ok(c.RetryJobs("", (job.id,), bench.tick()))
    bench.finish(*(ref for _, ref in bench.dispatch()), outputs=OUTPUTS)
    assert (job.state(), job.counts().reused, job.origin_of(0)) == ("succeeded", 0, None)


def test_a_result_that_is_removed_during_the_comparison_is_not_taken(bench):
    bench.host("h1")
    first, second = succeeded_job(bench), bench.submit(reuse=True)
    command = comparison(bench, second)
    bench.ok(c.RemoveJobs("", (first.id,), bench.tick()))

    assert isinstance(bench.do(command), c.LogCommandRejected)
    assert second.awaits_keys


def test_a_gang_is_never_reused_in_part(bench):
    bench.host("h1")
    succeeded_job(bench, 2, gang=2)
    command = comparison(bench, bench.submit(2, gang=2, reuse=True))

    assert isinstance(bench.do(replace(command, equal=command.equal[:1])), c.LogCommandRejected)


def test_a_task_that_took_files_of_a_job_that_was_retried_is_not_offered(bench):
    bench.host("h1")
    source = bench.submit()
    bench.finish(*(ref for _, ref in bench.dispatch()), outcome="failed")
    job = succeeded_job(bench, after=(Dependency(source.id, "any", files="."),))
    index, key = KeyIndex(), job.keys.key_of(0)
    at_once(index.add_jobs([job]))
    assert list(index.find(bench.state.jobs, key)) == [(job.id, 0)]

    bench.ok(c.RetryJobs("", (source.id,), bench.tick()))
    assert list(index.find(bench.state.jobs, key)) == []


def test_a_reused_trial_sets_the_mark_for_those_that_run(bench):
    bench.host("h1")
    first = bench.submit(reuse=True, prune="-accuracy")
    bench.ok(comparison(bench, first))
    bench.finish(*(ref for _, ref in bench.dispatch()), rungs=((0, 0.8), (1, 0.9)))
    second = bench.submit(2, reuse=True, prune="-accuracy")
    bench.ok(comparison(bench, second))
    ((_, ref),) = bench.dispatch()
    bench.ok(c.ReachRungs("h1", ((ref, ((0, 0.5),)),), bench.tick()))

    assert stopping(second, "pruned") == [1]
