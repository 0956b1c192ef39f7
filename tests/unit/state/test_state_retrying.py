"""What a retry by hand means for the retries that a job has."""

from __future__ import annotations

from depalma.master.state import commands as c
from depalma.master.state.queries.placement_reasons import explain
from depalma.master.state.queries.views import job_reason
from depalma.model import Dependency, Payload
from depalma.model.api.quotes import ALL_QUOTES


def retry(bench, *jobs):
    return bench.ok(c.RetryJobs("", jobs, bench.tick(), "ann"))


def ended_twice(bench, outcome, **spec):
    """Returns a job whose only task has done so."""
    bench.host(slots=1)
    job = bench.submit(**spec)
    for number in (1, 2):
        bench.dispatch()
        bench.finish((job.id, 0, number), outcome=outcome)
    return job


def test_a_job_without_any_named_output_fails_and_is_retried_whole(bench):
    bench.host(slots=3)
    job = bench.submit(3, outputs=("*.csv",))
    waiting, cleanup = (bench.submit(after=(Dependency(job.id, when),)) for when in ("ok", "fail"))
    seen = bench.state.events.next_index - 1

    bench.finish(*(ref for _, ref in bench.dispatch()), exit_code=0)

    assert [one.state() for one in (job, waiting, cleanup)] == ["failed", "cancelled", "queued"]
    assert job_reason(job, ALL_QUOTES).endswith("no task of the job has written a file that matches --output *.csv")
    assert [event.detail["state"] for event in bench.events(seen) if event.kind == "task.finished"][:3] == [
        "succeeded", "succeeded", "failed",
    ]  # fmt: skip
    bench.check_snapshot()
    bench.cancel(cleanup.id)
    retry(bench, job.id)
    first, *others = (ref for _, ref in bench.dispatch())
    bench.finish(first, outputs=Payload(digest="b" * 64, size_bytes=9))
    bench.finish(*others)
    assert (len(others), job.state()) == (2, "succeeded")


def test_a_job_that_names_no_outputs_needs_none(bench):
    bench.host()
    job = bench.submit(outputs=("**",))

    bench.finish(*(ref for _, ref in bench.dispatch()))

    assert job.state() == "succeeded"


def test_a_retried_task_has_all_its_retries_again(bench):
    job = ended_twice(bench, "failed", retries=1)
    assert job.is_final

    retry(bench, job.id)
    bench.dispatch()
    bench.finish((job.id, 0, 3), outcome="failed")

    assert job.state_of(0) == "queued"
    bench.dispatch()
    bench.finish((job.id, 0, 4), outcome="failed")
    assert job.state() == "failed"


def test_a_retried_task_has_all_its_retries_after_timeouts_again(bench):
    job = ended_twice(bench, "timed_out", timeout_retries=1)
    assert job.state() == "timed_out"

    retry(bench, job.id)
    bench.dispatch()
    bench.finish((job.id, 0, 3), outcome="timed_out")

    assert job.state_of(0) == "queued"


def test_timeouts_before_a_retry_are_no_further_retries_after_failures(bench):
    job = ended_twice(bench, "timed_out", timeout_retries=1)

    retry(bench, job.id)
    bench.dispatch()
    bench.finish((job.id, 0, 3), outcome="failed")

    assert job.state() == "failed"


def test_a_retried_task_has_all_its_retries_after_lost_hosts_again(bench):
    bench.host(slots=1)
    job = bench.submit(lost_retries=1)
    for life in (1, 2):
        bench.dispatch()
        bench.lose(life=life)
        bench.up(life=life + 1)
    assert job.state() == "lost"

    retry(bench, job.id)
    bench.dispatch()
    bench.lose(life=3)

    assert job.state_of(0) == "queued"


def test_retries_after_timeouts_are_not_told_as_retries_after_failures(bench):
    bench.host(slots=1)
    job = bench.submit(retries=2, timeout_retries=3)
    for number, outcome in enumerate(("timed_out", "timed_out", "timed_out", "failed"), 1):
        assert not any("retries are used" in line for line in explain(bench.state, job, 0))
        bench.dispatch()
        bench.finish((job.id, 0, number), outcome=outcome)

    assert "1 of 2 retries are used" in explain(bench.state, job, 0)
