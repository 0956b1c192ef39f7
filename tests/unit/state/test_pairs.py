"""Tasks wait for the partners that the leader has found by name: one, a group, or one that they share."""

from __future__ import annotations

import random
from typing import Any

import pytest

from depalma.master.state import commands as c
from depalma.master.state.pairs import Pairing, Pairs, PairTable
from depalma.master.state.task_states import QUEUED, SUCCEEDED
from tests.unit.state.file_task_makers import by_name, follower_of, for_files_of
from tests.unit.state.kind_examples import packed
from tests.unit.state.test_file_tasks import found, run, states

#: The lanes 0 and 2 are of the first sample, and lane 1 is of the second.
SAMPLES = PairTable(1, (0, 1, 0))


@pytest.fixture
def cluster(bench: Any) -> Any:
    """Job 1 has three lanes."""
    bench.host("h1")
    bench.submit(3, arguments=packed(3))
    return bench


def pair(bench: Any, job: int, *tables: PairTable, count: int = 0) -> None:
    bench.ok(c.PairTasks(job, Pairing(tables, packed(count) if count else None, count), bench.tick()))


def test_a_task_waits_for_its_whole_group_and_for_no_other(cluster: Any) -> None:
    merge = cluster.submit(**follower_of(1))
    run(cluster, 1, 0)
    assert states(merge) == ["blocked"]

    pair(cluster, 2, SAMPLES, count=2)
    run(cluster, 1, 1)

    assert states(merge) == ["blocked", "queued"]
    assert [list(merge.partners_in(cluster.state.jobs[1], index)) for index in (0, 1)] == [[0, 2], [1]]
    cluster.check_snapshot()
    run(cluster, 1, 2)
    assert states(merge) == ["queued", "queued"]
    assert cluster.refused(c.PairTasks(2, Pairing(), cluster.now)).code == "job_closed"


def test_a_failed_lane_cancels_its_sample_and_a_retry_brings_that_back(cluster: Any) -> None:
    merge = cluster.submit(**follower_of(1))
    lanes = cluster.submit(3, arguments=packed(3), after=(by_name(2),))
    pair(cluster, 2, SAMPLES, count=2)
    pair(cluster, 3, PairTable(2, (1, 0, 0), is_shared=True))

    run(cluster, 1, 2, "failed")

    assert (states(merge), states(lanes)) == (["cancelled", "blocked"], ["blocked", "cancelled", "cancelled"])
    assert merge.outcome(0).error == "waited for task 1.2 to succeed; it failed"
    cluster.ok(c.RetryJobs("", (1,), cluster.tick()))
    for job, task in ((1, 2), (1, 0), (2, 0)):
        run(cluster, job, task)
    assert states(lanes) == ["blocked", "queued", "queued"]


@pytest.mark.parametrize(
    ("when", "expected"),
    [("ok", ["cancelled", "queued"]), ("any", ["queued", "queued"]), ("fail", ["queued", "cancelled"])],
)
def test_a_group_with_one_failure_has_failed(cluster: Any, when: str, expected: list[str]) -> None:
    merge = cluster.submit(**follower_of(1, when=when))
    for task, outcome in enumerate(["succeeded", "succeeded", "failed"]):
        run(cluster, 1, task, outcome)
    assert cluster.ok(c.ForgetJobs((1,), cluster.tick())) == ()

    pair(cluster, 2, SAMPLES, count=2)

    assert states(merge) == expected


def test_a_job_without_partners_fails_and_starts_nothing_when_it_is_retried(cluster: Any) -> None:
    job = cluster.submit(2, arguments=packed(2), after=(by_name(1),))
    for task in range(3):
        run(cluster, 1, task)

    cluster.ok(c.PairTasks(2, Pairing(), cluster.tick(), "no partner"))

    assert (job.state(), job.outcome(1).error) == ("failed", "no partner")
    cluster.ok(c.RetryJobs("", (2,), cluster.tick()))
    assert states(job) == ["blocked", "blocked"]
    cluster.ok(c.PairTasks(2, Pairing(), cluster.tick(), "no partner"))
    cluster.ok(c.ForgetJobs((1,), cluster.tick()))
    assert "no longer kept" in cluster.refused(c.RetryJobs("", (2,), cluster.tick())).message


def test_names_are_compared_when_the_files_are_found_also_after_a_retry(cluster: Any) -> None:
    split = cluster.submit()
    files = cluster.submit(**for_files_of(split.id))
    follower = cluster.submit(**follower_of(1, by_name(files.id)))
    assert cluster.refused(c.PairTasks(follower.id, Pairing(), cluster.now)).code == "job_closed"
    run(cluster, split.id, outcome="failed")
    assert follower.state() == "cancelled"

    cluster.ok(c.RetryJobs("", (split.id,), cluster.tick()))
    run(cluster, split.id)
    cluster.ok(found(cluster, 3, files.id))
    pair(cluster, follower.id, PairTable(files.id, (2, 1, 0)), count=3)
    run(cluster, 1, 0)
    run(cluster, files.id, 2)

    assert states(follower) == ["queued", "blocked", "blocked"]


def test_the_end_of_a_group_is_seen_in_any_order_and_despite_retries() -> None:
    rng = random.Random(0)
    pairs, codes = Pairs(PairTable(1, tuple(rng.choices(range(3), k=12)))), bytearray(12)
    for _ in range(1000):
        codes[rng.randrange(12)] = rng.choice([QUEUED, *[SUCCEEDED] * 4])
        group = rng.randrange(3)
        assert pairs.have_ended(group, codes) == all(codes[at] == SUCCEEDED for at in pairs.partners_of(group))
