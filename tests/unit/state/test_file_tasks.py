"""A job gets a task for each file once these are found, and so do the jobs that follow it task by task."""

from __future__ import annotations

import random
from typing import Any

import pytest

from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.machine import digest_of
from depalma.master.state.snapshot.new_cluster import blobs_of_job
from depalma.model import Dependency, JobSpec, Payload
from depalma.model.data.each_file import giver_of
from depalma.model.jobs import DataVersion, EachFile
from tests.unit.state.file_task_makers import TREE, for_files_of, for_tasks_of, step_of_file_tasks
from tests.unit.state.kind_examples import packed


@pytest.fixture
def cluster(bench: Any) -> Any:
    """Job 1 splits, 2 has a task for each of its files, 3 and 4 follow task by task, and 5 waits for all of 4."""
    bench.host("h1")
    bench.submit()
    bench.submit(**for_files_of(1))
    bench.submit(**for_tasks_of(2))
    bench.submit(**for_tasks_of(3))
    bench.submit(after=(Dependency(4),))
    return bench


def run(bench: Any, job: int, task: int = 0, outcome: str = "succeeded") -> None:
    ref = (job, task, bench.state.jobs[job].last_attempt(task) + 1)
    assert bench.assign(ref).accepted
    bench.finish(ref, outcome=outcome)


def found(bench: Any, count: int, job: int = 2) -> c.AddFileTasks:
    return c.AddFileTasks(job, TREE, packed(count), count, bench.tick())


def states(job: Job) -> list[str]:
    return [job.state_of(index) for index in range(job.total)]


def test_a_job_is_blocked_until_its_files_are_found_and_gets_them_once(cluster: Any) -> None:
    jobs = cluster.state.jobs
    assert cluster.refused(found(cluster, 3)).code == "job_closed"
    run(cluster, 1)
    assert [jobs[job].state() for job in (2, 3, 4, 5)] == ["blocked"] * 4
    assert not cluster.assign((2, 0, 1)).accepted
    cluster.check_snapshot()

    cluster.ok(found(cluster, 3))

    assert cluster.refused(found(cluster, 3)).code == "job_closed"
    assert [states(jobs[job]) for job in (2, 3, 4)] == [["queued"] * 3, ["blocked"] * 3, ["blocked"] * 3]
    assert TREE.digest in set(blobs_of_job(jobs[2]))
    cluster.check_snapshot()


def test_followers_go_task_by_task(cluster: Any) -> None:
    run(cluster, 1)
    cluster.ok(found(cluster, 3))
    run(cluster, 2, 0, "failed")
    run(cluster, 2, 1)
    late = cluster.submit(**for_tasks_of(2))

    assert states(cluster.state.jobs[3]) == states(late) == ["cancelled", "queued", "blocked"]


@pytest.mark.parametrize("failing", [1, 2])
def test_a_retry_brings_back_the_steps_that_had_no_tasks_yet(cluster: Any, failing: int) -> None:
    jobs = cluster.state.jobs
    run(cluster, 1, outcome="failed" if failing == 1 else "succeeded")
    if failing == 2:
        cluster.ok(c.AddFileTasks(2, Payload(), Payload(), 0, cluster.tick(), problem="no file matches"))
        assert jobs[2].outcome(0).error == "no file matches"
    assert [jobs[job].state() for job in (failing, 3, 4, 5)] == ["failed", *["cancelled"] * 3]

    cluster.ok(c.RetryJobs("", (failing,), cluster.tick()))
    if failing == 1:
        run(cluster, 1)
    cluster.ok(found(cluster, 2))
    for job in (2, 3, 4):
        run(cluster, job, 1)
        run(cluster, job, 0)

    assert [(jobs[job].state(), jobs[job].total) for job in (2, 3, 4)] == [("succeeded", 2)] * 3
    assert jobs[5].state() == "queued"


def test_a_follower_that_was_cancelled_meanwhile_gets_the_tasks_with_its_retry(cluster: Any) -> None:
    run(cluster, 1)
    cluster.cancel(3)
    cluster.ok(found(cluster, 2))
    run(cluster, 2, 1)

    cluster.ok(c.RetryJobs("", (3,), cluster.tick(), cancelled=True))

    assert states(cluster.state.jobs[3]) == ["blocked", "queued"]
    assert states(cluster.state.jobs[4]) == ["blocked", "blocked"]


def test_a_follower_on_any_end_is_cancelled_if_there_are_no_tasks_to_follow(cluster: Any) -> None:
    follower = cluster.submit(each_file=EachFile(paths=()), after=(Dependency(2, "any", True, gives_tasks=True),))
    run(cluster, 1)

    cluster.ok(c.AddFileTasks(2, Payload(), Payload(), 0, cluster.tick(), problem="no file matches"))

    assert follower.state() == "cancelled"
    cluster.ok(c.RetryJobs("", (2,), cluster.tick()))
    cluster.ok(found(cluster, 2))
    assert states(follower) == ["blocked", "blocked"]


def test_all_jobs_that_a_follower_pairs_with_stay_until_it_has_its_tasks(cluster: Any) -> None:
    other = cluster.submit(2)
    follower = cluster.submit(**for_tasks_of(2, Dependency(other.id, each=True)))
    for job, task in ((other.id, 0), (other.id, 1), (1, 0)):
        run(cluster, job, task)

    assert cluster.ok(c.ForgetJobs((other.id,), cluster.tick())) == ()
    cluster.ok(found(cluster, 3))
    run(cluster, 2, 1)

    assert states(follower) == ["blocked", "queued", "cancelled"]


@pytest.mark.parametrize(
    "fields",
    [
        {"each_file": EachFile(pattern="*")},
        {"after": (Dependency(1, gives_tasks=True),)},
        for_files_of(1) | {"each_file": EachFile(pattern="*", data=DataVersion("corpus"))},
        for_files_of(1) | {"after": (Dependency(1, gives_tasks=True), Dependency(2, each=True))},
        for_files_of(1) | {"count": 2},
        for_files_of(1) | {"open": True},
        for_files_of(1) | {"cwd": "/data"},
        for_files_of(1) | {"hosts": 1},
    ],
)
def test_the_files_come_from_one_source_and_alone_decide_the_tasks(cluster: Any, fields: dict[str, Any]) -> None:
    refusal = cluster.refused(c.SubmitJob("", JobSpec(kind="command", argv=("x",), **fields), cluster.now))

    assert refusal.code == "bad_field"


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_a_restored_replica_follows_random_graphs(cluster: Any, make_fuzzer: Any, seed: int) -> None:
    fuzzer = make_fuzzer(cluster, random.Random(seed))
    for step in range(250):
        cluster.do(step_of_file_tasks(fuzzer))
        for job in cluster.state.jobs.values():
            giver = giver_of(job.spec)
            assert not (job.awaits_tasks and giver and giver.each) or giver in job.unmet, "it would wait for ever"
            if job.pairs is None and not job.is_final:
                assert all(one in job.unmet for one in job.spec.after if one.each), "nothing would have it paired"
        if step % 20 == 0:
            assert digest_of(cluster.twin.state) == digest_of(cluster.state)
            cluster.twin.restore(cluster.machine.snapshot())
    assert any(job.spec.each_file and job.total > 1 for job in cluster.state.jobs.values())
