"""Jobs of pilots in the state: what they may have, how they end, and what they tell of their calls."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from depalma.ctl.render.eta import estimate, tasks_text
from depalma.ctl.render.job_table import progress, remark
from depalma.master.jobarchive import record
from depalma.master.scheduler.backfill import end_of
from depalma.master.state import commands as c
from depalma.master.state.queries.views import job_view, task_view
from depalma.master.state.steps import at_once
from depalma.model import Dependency, JobSpec
from depalma.model.api.quotes import ALL_QUOTES
from depalma.model.attempts.pilots import CallCounts
from depalma.model.submission.job_changes import JobChanges

PILOTS = {"kind": "function", "argv": (), "function": "m:f", "open": True, "pilots_of": "p.1"}


@pytest.mark.parametrize(
    ("wrong", "named"),
    [
        ({"kind": "command", "argv": ("true",), "function": ""}, "pilots_of"),
        ({"open": False}, "pilots_of"),
        ({"pilots_of": "p" * 201}, "pilots_of"),
        ({"checkpoint": "ckpt"}, "checkpoint: not possible with durable=False"),
        ({"restartable": False}, "restartable: not possible with durable=False"),
    ],
)
def test_what_needs_the_log_is_refused(bench, wrong, named):
    assert bench.refused(c.SubmitJob("", JobSpec(**PILOTS | wrong), bench.tick())).message.startswith(named)


def test_closing_ends_the_queued_pilots_and_those_that_come_back(bench):
    bench.host(slots=4)
    job = bench.submit(5, **PILOTS)
    bench.assign((1, 0, 1), (1, 1, 1), (1, 2, 1))
    bench.finish((1, 0, 1), outcome="moved", started_at=1.0)
    bench.ok(c.CloseJob("", 1, bench.tick()))
    assert (job.queued, len(job.running)) == (0, 2)
    bench.finish((1, 1, 1), outcome="moved", started_at=1.0)
    bench.lose()
    assert job.state() == "cancelled"
    assert task_view(bench.state, job, 4).reason == "was not needed"
    assert {(job.outcome(task).state, job.outcome(task).host) for task in range(5)} == {("succeeded", "")}
    assert sorted(job.histories) == [0, 1, 2], "its program can still learn that these have moved"
    bench.check_snapshot()


def test_a_pilot_that_a_call_has_ended_never_runs_again(bench):
    bench.host()
    job = bench.submit(2, **PILOTS, retries=3, timeout_retries=3, timeout_s=5)
    bench.assign((1, 0, 1), (1, 1, 1))
    assert end_of(job, 0.0) == float("inf"), "the time limit is that of each call"
    bench.finish((1, 0, 1), outcome="failed", signal=9)
    bench.finish((1, 1, 1), outcome="timed_out")
    assert job.counts().failed == 2
    assert "only its program knows its calls" in bench.refused(c.RetryJobs("", (1,), bench.tick())).message


def test_the_retry_of_what_it_waited_for_does_not_revive_it(bench):
    bench.host()
    bench.submit()
    job = bench.submit(**PILOTS, after=(Dependency(1),))
    bench.assign((1, 0, 1))
    bench.finish((1, 0, 1), outcome="failed", exit_code=1)
    assert bench.ok(c.RetryJobs("", (1,), bench.tick(), cancelled=True, revives_dependents=True)) == (1,)
    assert job.state() == "cancelled"


def test_calls_are_counted_once_and_outlast_snapshots_and_the_archive(bench):
    bench.host()
    job = bench.submit(2, **PILOTS)
    bench.assign((1, 0, 1), (1, 1, 1))
    for _ in range(2):
        bench.finish((1, 0, 1), calls=CallCounts(10, 4, tuple("abcd")))
    bench.finish((1, 1, 1), outcome="moved", started_at=1.0, calls=CallCounts(4, 2, ("e", "KeyError: 1")))
    assert job.calls == CallCounts(14, 6, (*"bcde", "KeyError: 1"))
    bench.check_snapshot()
    bench.ok(c.CloseJob("", 1, bench.tick(), replace(job.calls, is_final=True)))
    view, archived = job_view(bench.state, job, ALL_QUOTES), record.pack(at_once(record.take(job)))
    assert view.calls == CallCounts(14, 6, (*"bcde", "KeyError: 1"), is_final=True)
    assert (view.state, view.reason) == ("failed", "6 of 20 calls failed, the last with KeyError: 1")
    assert job_view(bench.state, job).reason == "6 of 20 calls failed"
    assert record.view(archived).calls == record.unpack(archived.detail).calls == view.calls
    assert record.view(archived).state == record.unpack(archived.detail).state() == "failed"


def test_tables_count_workers_and_calls_and_estimate_no_end(bench):
    bench.host()
    job = bench.submit(4, **PILOTS)
    bench.assign((1, 0, 1), (1, 1, 1))
    bench.finish((1, 0, 1), calls=CallCounts(1197, 3, ("KeyError: 1",)))
    view = msgspec.to_builtins(job_view(bench.state, job))
    assert (tasks_text(view), remark(view), estimate(view, bench.now)) == ("1 worker", "1,200 calls, 3 failed", None)
    assert progress(view) == "1200/? (3 failed)"


@pytest.mark.parametrize(
    ("word", "state", "reason", "shown"),
    [
        (None, "cancelled", "it was closed before its program had said how its calls ended", "6/? (1 failed)"),
        (CallCounts(3, is_final=True), "succeeded", "", "3/3"),
        (CallCounts(3, cancelled=1, is_final=True), "cancelled", "1 of 4 calls cancelled", "4/4"),
        (CallCounts(3, 1, cancelled=1, is_final=True), "failed", "1 of 5 calls failed", "5/5 (1 failed)"),
    ],
)
def test_only_the_word_of_its_program_decides_how_it_ends(bench, word, state, reason, shown):
    bench.host()
    job = bench.submit(2, **PILOTS)
    follower = bench.submit(after=(Dependency(1),))
    bench.assign((1, 0, 1), (1, 1, 1))
    bench.finish((1, 0, 1), outcome="failed", signal=9, calls=CallCounts(0, 1))
    bench.ok(c.CloseJob("", 1, bench.tick(), word))
    bench.check_snapshot()
    bench.finish((1, 1, 1), calls=CallCounts(5))
    view = job_view(bench.state, job)
    assert (view.state, view.reason, view.cause, view.is_cancelled) == (state, reason, "", False)
    assert progress(msgspec.to_builtins(view)) == shown
    assert follower.state() == ("queued" if state == "succeeded" else "cancelled")


def test_its_retries_cannot_be_changed(bench):
    bench.submit(**PILOTS)
    change = c.SetJobs("", (1,), bench.tick(), changes=JobChanges(retries=2))
    assert bench.refused(change).message.startswith("retries: job 1 has durable=False")
