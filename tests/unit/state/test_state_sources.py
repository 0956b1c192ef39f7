"""Tasks wait for the results of other tasks, and results that were only on a host are computed again."""

from __future__ import annotations

import random
from typing import Any

import pytest
from depalma.master.state.handlers.lost_results import MOST_LOSSES

from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.machine import digest_of
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Dependency, JobSpec
from depalma.model.attempts import faults
from depalma.model.attempts.faults import MISSING_BLOB, Fault
from depalma.model.submission.sources import SAME_SUBMISSION, Source, SourceGroup
from tests.unit.state.pipeline_makers import CALL, large, step_of_pipelines


@pytest.fixture
def cluster(bench: Any) -> Any:
    bench.host("h1")
    return bench


def needing(*tasks: tuple[int, int], first: int = 0, count: int = 1) -> tuple[SourceGroup]:
    return (SourceGroup(first, count, tuple(Source(key, *task) for key, task in enumerate(tasks))),)


def call(bench: Any, *sources: Job, **spec: Any) -> Job:
    groups = needing(*((job.id, 0) for job in sources), count=spec.get("count", 1)) if sources else ()
    return bench.submit(**CALL, sources=groups, **spec)


def run(bench: Any, job: Job, task: int = 0, host: str = "h1", **report: Any) -> None:
    ref = (job.id, task, job.last_attempt(task) + 1)
    assert bench.assign(ref, host=host).accepted
    bench.finish(ref, host=host, **({"result": large(job.id)} | report))


def miss(bench: Any, job: Job, source: Job) -> None:
    run(bench, job, outcome="returned", fault=Fault(faults.MISSING_BLOB, large(source.id).digest), result=None)


def states(*jobs: Job) -> list[str]:
    return [job.state() for job in jobs]


def test_a_task_is_blocked_until_all_its_sources_have_succeeded(cluster: Any) -> None:
    one, two = call(cluster), call(cluster)
    both = call(cluster, one, two, one, count=3)
    run(cluster, one)
    assert cluster.assign((both.id, 0, 1)).refused
    run(cluster, two)
    assert [both.state_of(task) for task in range(3)] == ["queued"] * 3


def test_the_first_cause_passes_down_and_its_retry_brings_all_back(cluster: Any) -> None:
    chain = [call(cluster)]
    for _ in range(3):
        chain.append(call(cluster, chain[-1]))
    run(cluster, chain[0], outcome="timed_out")
    assert {job.outcome(0).error for job in chain[1:]} == {"depends on task 1.0, which timed out"}
    cluster.ok(c.RetryJobs("", (1,), cluster.tick()))
    assert states(*chain) == ["queued", "blocked", "blocked", "blocked"]


def test_a_snapshot_keeps_for_what_a_job_was_cancelled(cluster: Any) -> None:
    first = call(cluster)
    second = call(cluster, after=(Dependency(first.id),))
    run(cluster, first, outcome="failed")
    cluster.check_snapshot()
    assert cluster.twin.state.jobs[second.id].unmet_need == UnmetNeed("job", first.id)


def test_a_lost_result_is_known_by_the_fault_of_a_report(cluster: Any) -> None:
    source = call(cluster, durable=False)
    reader = call(cluster, source)
    run(cluster, source)
    run(cluster, reader, outcome="returned", error="gone", fault=Fault(MISSING_BLOB, large(1).digest), result=None)
    assert states(source, reader) == ["queued", "blocked"]


def test_a_chain_longer_than_the_stack_is_cancelled_in_one_command(cluster: Any) -> None:
    groups = tuple(needing((SAME_SUBMISSION, task - 1), first=task)[0] for task in range(1, 3000))
    job = cluster.submit(3000, **CALL, sources=groups)
    run(cluster, job, outcome="failed")
    assert (job.is_final, job.counts().cancelled) == (True, 2999)


@pytest.mark.parametrize(
    "spec",
    [
        {"sources": needing((1, 1))},
        {"sources": needing((2, 0))},
        {"sources": needing((3, 0))},
        {"sources": needing((-1, 0))},
        {"sources": needing((SAME_SUBMISSION, 0))},
        {"sources": needing((1, 0), count=2)},
        {"sources": needing((1, 0)) * 2},
        {"sources": needing()},
        {"sources": needing((1, 0)), "gang": 1},
        {"durable": False, "restartable": False},
    ],
)
def test_what_could_never_run_is_refused(cluster: Any, spec: dict[str, Any]) -> None:
    call(cluster)
    cluster.submit()
    assert cluster.refused(c.SubmitJob("", JobSpec(**CALL, **spec), cluster.now)).message.startswith(next(iter(spec)))


def test_lost_results_are_computed_again_as_far_back_as_needed(cluster: Any) -> None:
    kept = call(cluster)
    first = call(cluster, kept, durable=False)
    second = call(cluster, first, durable=False)
    last, other = call(cluster, second), call(cluster, second)
    for job in (kept, first, second):
        run(cluster, job)
    assert cluster.ok(c.ForgetJobs((1, 2, 3), cluster.now)) == ()
    miss(cluster, last, second)
    miss(cluster, other, second)
    miss(cluster, second, first)
    miss(cluster, first, kept)
    assert states(kept, first, second, last, other) == ["succeeded", "queued", "blocked", "blocked", "blocked"]
    for job in (first, second, last, other):
        run(cluster, job)
    assert cluster.ok(c.ForgetJobs((1, 2, 3), cluster.now)) == (1, 2, 3)
    assert call(cluster, kept).outcome(0).error == "depends on task 1.0, whose job is no longer kept"


def test_all_results_of_a_lost_host_are_computed_again_at_once(cluster: Any) -> None:
    cluster.host("h2")
    parts = [call(cluster, durable=False) for _ in range(3)]
    for job, host in zip(parts, ("h2", "h2", "h1"), strict=True):
        run(cluster, job, host=host)
    cluster.lose("h2")
    miss(cluster, call(cluster, *parts), parts[0])
    assert states(*parts) == ["queued", "queued", "succeeded"]


def test_a_result_that_is_lost_again_and_again_ends_in_an_error(cluster: Any) -> None:
    source = call(cluster, durable=False)
    reader = call(cluster, source)
    for _ in range(MOST_LOSSES + 1):
        run(cluster, source)
        miss(cluster, reader, source)
    assert "whose result was lost, and the task has used its 10 lost_retries" in reader.outcome(0).error
    assert cluster.refused(c.RecomputeResult((source.id, 0, MOST_LOSSES + 1), cluster.now)).code == "result_gone"


def test_a_late_request_to_compute_a_result_again_changes_nothing(cluster: Any) -> None:
    job = call(cluster, durable=False)
    for expected in ("queued", "succeeded"):
        run(cluster, job)
        cluster.ok(c.RecomputeResult((job.id, 0, 1), cluster.now))
        assert job.state() == expected


@pytest.mark.parametrize("seed", range(6))
def test_a_restored_replica_follows_random_pipelines(cluster: Any, make_fuzzer: Any, seed: int) -> None:
    fuzzer = make_fuzzer(cluster, random.Random(seed))
    for step in range(400):
        cluster.do(step_of_pipelines(fuzzer))
        if step % 20 == 0:
            assert digest_of(cluster.twin.state) == digest_of(cluster.state)
            cluster.twin.restore(cluster.machine.snapshot())
    assert ("blocked", "cancelled") in cluster.seen
