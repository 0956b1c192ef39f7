"""Jobs of 0.7 with `durable=False` replay as they ran, and from then on nothing is computed again."""

from __future__ import annotations

from typing import Any

import pytest

from depalma.common.files.chunking import manifest_of
from depalma.master.blobs.attached import durable_blobs_of
from depalma.master.state import commands as c
from depalma.master.state.snapshot.new_cluster import blobs_of
from depalma.upgrades.results_on_hosts import RecomputeResult
from tests.unit.state.conftest import Bench
from tests.unit.state.test_state_sources import call, miss, run, states


@pytest.fixture
def cluster() -> Bench:
    bench = Bench()
    bench.release = "0.7"
    bench.host("h1")
    return bench


def test_lost_results_were_computed_again_as_far_back_as_needed(cluster: Any) -> None:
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


def test_all_results_of_a_lost_host_were_computed_again_at_once(cluster: Any) -> None:
    cluster.host("h2")
    parts = [call(cluster, durable=False) for _ in range(3)]
    for job, host in zip(parts, ("h2", "h2", "h1"), strict=True):
        run(cluster, job, host=host)
    cluster.lose("h2")
    miss(cluster, call(cluster, *parts), parts[0])
    assert states(*parts) == ["queued", "queued", "succeeded"]


def test_a_client_could_have_a_result_computed_again(cluster: Any) -> None:
    job = call(cluster, durable=False)
    for expected in ("queued", "succeeded"):
        run(cluster, job)
        cluster.ok(RecomputeResult((job.id, 0, 1), cluster.now))
        assert job.state() == expected


def test_after_the_upgrade_a_lost_result_stays_lost_and_no_new_job_is_like_that(cluster: Any) -> None:
    source = call(cluster, durable=False)
    run(cluster, source)
    cluster.release = ""
    miss(cluster, call(cluster, source), source)
    assert source.state() == "succeeded"
    assert call(cluster, durable=False).spec.durable


def test_no_backup_needs_such_a_result_whatever_the_first_index_is(cluster: Any) -> None:
    result = manifest_of(b"result").payload
    run(cluster, call(cluster, durable=False, first_index=5), task=5, result=result)
    assert (blobs_of(cluster.state), durable_blobs_of(cluster.state)) == ({result.digest}, set())
