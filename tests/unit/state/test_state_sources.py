"""Tasks wait for the results of other tasks."""

from __future__ import annotations

import random
from typing import Any

import pytest

from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.machine import digest_of
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import Dependency, JobSpec
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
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
    ],
)
def test_what_could_never_run_is_refused(cluster: Any, spec: dict[str, Any]) -> None:
    call(cluster)
    cluster.submit()
    assert cluster.refused(c.SubmitJob("", JobSpec(**CALL, **spec), cluster.now)).message.startswith(next(iter(spec)))


def test_a_task_that_comes_back_waits_for_a_source_that_runs_again(cluster: Any) -> None:
    gang = call(cluster, count=2, gang=2, retries=1)
    reader = call(cluster, gang)
    part = ("h1", cluster.state.hosts["h1"].incarnation, ((1, 0, 1), (1, 1, 1)))
    cluster.ok(c.AssignGang(cluster.term, (part,), cluster.now))
    cluster.finish((1, 0, 1), result=large(1))
    cluster.finish((1, 1, 1), outcome="failed")
    run(cluster, reader, outcome="returned", result=None)
    assert states(gang, reader) == ["queued", "blocked"]


def test_a_job_is_forgotten_only_when_no_task_needs_its_result(cluster: Any) -> None:
    source = call(cluster)
    reader = call(cluster, source)
    run(cluster, source)
    assert cluster.ok(c.ForgetJobs((1,), cluster.now)) == ()
    run(cluster, reader)
    assert cluster.ok(c.ForgetJobs((1,), cluster.now)) == (1,)
    assert call(cluster, source).outcome(0).error == "depends on task 1.0, whose job is no longer kept"


@pytest.mark.parametrize("seed", range(6))
def test_a_restored_replica_follows_random_pipelines(cluster: Any, make_fuzzer: Any, seed: int) -> None:
    fuzzer = make_fuzzer(cluster, random.Random(seed))
    for step in range(400):
        cluster.do(step_of_pipelines(fuzzer))
        if step % 20 == 0:
            assert digest_of(cluster.twin.state) == digest_of(cluster.state)
            cluster.twin.restore(cluster.machine.snapshot())
    assert ("blocked", "cancelled") in cluster.seen
