"""Which ended jobs age and the limits of memory remove, and what `--keep` exempts."""

from __future__ import annotations

import msgspec
import pytest

from depalma.common import config
from depalma.master.api.views.job_details import lifetimes_of
from depalma.master.state import commands as c
from depalma.master.state.queries import lasting_jobs
from depalma.master.state.queries.lasting_jobs import DAY_S, HistoryRule, due_jobs, ended_jobs, old_results
from depalma.master.state.steps import at_once
from depalma.model import Dependency, Payload
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.submission.job_changes import JobChanges

RULE = HistoryRule(days=30, most_jobs=100, results_last=True)
CALL = {"kind": "function", "argv": (), "function": "math:sqrt"}


@pytest.fixture(autouse=True)
def _host(bench):
    bench.host(slots=8)


def run(bench, *, model=False, tasks=1, **spec):
    """Runs the first task, and cancels the others."""
    job = bench.submit(tasks, outputs=("model",), **spec)
    bench.assign((job.id, 0, 1))
    bench.finish((job.id, 0, 1), outputs=Payload(digest="a" * 64, size_bytes=9) if model else None)
    bench.cancel(job.id)
    assert job.is_final
    return job.id


def taking(job):
    return (Dependency(job, files="."),)


def due(bench, days_later, **changes):
    rule = RULE._replace(**changes)
    groups = at_once(due_jobs(at_once(ended_jobs(bench.state, rule)), rule, bench.now + days_later * DAY_S))
    return sorted(job.id for group in groups for job in group)


def setting(bench, job, **changes):
    return c.SetJobs("", (job,), bench.tick(), changes=JobChanges(**changes))


def test_age_removes_only_jobs_without_results_unless_it_is_stated(bench):
    plain, sweep, removed = run(bench), run(bench, model=True, tasks=3), run(bench, model=True, keep=True)
    bench.ok(c.RemoveJobs("", (removed,), bench.tick()))
    run(bench, keep=True)
    failed = bench.submit(checkpoint="ckpt")
    attempt = (failed.id, 0, 1)
    bench.assign(attempt)
    bench.ok(c.CommitCheckpoint("h1", attempt, failed.running[0].fence, Checkpoint("b" * 64, 9, 1), bench.tick()))
    bench.finish(attempt, outcome="failed")
    assert due(bench, 29) == []
    assert due(bench, 365) == [plain, removed]
    assert due(bench, 365, results_last=False) == [plain, sweep, removed, failed.id]


def test_a_flood_of_calls_evicts_no_model(bench):
    run(bench, model=True)
    calls = [run(bench, **CALL) for _ in range(9)]
    assert due(bench, 0, most_jobs=4) == calls[:6]


def test_models_do_not_crowd_out_the_newest_calls(bench):
    models = [run(bench, model=True) for _ in range(4)]
    calls = [run(bench) for _ in range(3)]
    assert due(bench, 0, most_jobs=4) == [*models[:2], calls[0]]


def test_a_huge_old_job_goes_instead_of_all_older_ones(bench, monkeypatch):
    monkeypatch.setattr(lasting_jobs, "MAX_OLD_TASKS", 10)
    _, huge, _ = (run(bench, model=True, tasks=tasks) for tasks in (2, 9, 2))
    assert (due(bench, 29), due(bench, 31)) == ([], [huge])


def test_a_source_is_as_young_as_its_reader_but_its_own_source_is_not(bench):
    first = run(bench, model=True)
    second = run(bench, model=True, after=taking(first))
    bench.tick(100 * DAY_S)
    run(bench, model=True, after=taking(second))
    assert [job.id for job in old_results(at_once(ended_jobs(bench.state, RULE)), RULE, bench.now)] == [first]


def test_keeping_wins_against_a_leader_that_has_already_chosen(bench):
    source = run(bench, model=True)
    job = run(bench, model=True, after=taking(source))
    forget = c.ForgetJobs((source, job), bench.now, "the store needed room")
    assert "give nothing else" in bench.refused(setting(bench, job, keep=True, cpus=2.0)).message
    assert bench.ok(setting(bench, job, keep=True)) == (job,)
    bench.check_snapshot()
    assert bench.ok(forget) == ()
    bench.ok(setting(bench, job, keep=False))
    assert bench.ok(forget) == (source, job)
    assert bench.kinds()[-2:] == ["job.expired"] * 2


@pytest.mark.parametrize(("stated", "lasts"), [("", True), ("history_days: 30", False)])
def test_a_job_is_promised_room_unless_history_days_is_stated(bench, stated, lasts):
    written = config.parse(f"masters: [{{id: m1, host: a, dir: b}}]\nsettings: {{{stated}}}")
    spelt_out = config.parse(msgspec.yaml.encode(written).decode()).settings
    assert ("history_days" in spelt_out.stated()) == bool(stated)
    outputs, logs = lifetimes_of(bench.state.jobs[run(bench, model=True)], spelt_out, bench.now)
    assert (outputs.things, logs.things) == ("outputs", "logs")
    assert ("while there is room" in outputs.how_long) == lasts


def test_returned_values_stay_like_outputs_but_give_way_to_them_in_memory(bench):
    model, call, plain = run(bench, model=True), run(bench, **CALL), run(bench)
    assert due(bench, 365) == [plain]
    assert due(bench, 365, results_last=False) == [model, call, plain]
    newer = [run(bench) for _ in range(3)]
    assert due(bench, 0, most_jobs=5) == [plain]
    assert due(bench, 0, most_jobs=2) == [call, plain, *newer[:2]]


def test_large_arguments_are_promised_only_if_none_was_given_up_before_the_job_was_kept(bench):
    def stays(job):
        return {one.things: one.how_long for one in lifetimes_of(bench.state.jobs[job], config.Settings(), bench.now)}

    early, late, waiting = run(bench, keep=True, **CALL), run(bench, **CALL), bench.submit(**CALL)
    for job in (early, late, waiting.id):
        bench.ok(setting(bench, job, keep=True))
    bench.check_snapshot()
    assert waiting.keeps_arguments
    assert "until you remove" in stays(early)["returned values, large arguments"]
    assert "until their calls have succeeded" in stays(late)["large arguments"]
    for keep in (False, True):
        bench.ok(setting(bench, early, keep=keep))
    assert stays(early) == stays(late)


def test_a_job_with_too_many_tasks_is_not_promised_room(bench, monkeypatch):
    monkeypatch.setattr("depalma.master.api.views.job_details.MAX_OLD_TASKS", 3)
    monkeypatch.setattr("depalma.master.api.views.job_details.MAX_KEPT_TASKS", 2)
    for tasks, lasts, can_be_kept in [(2, True, True), (3, True, False), (4, False, False)]:
        job = bench.state.jobs[run(bench, model=True, tasks=tasks)]
        how_long = lifetimes_of(job, config.Settings(), bench.now)[0].how_long
        assert ("while there is room" in how_long, "--keep" in how_long) == (lasts, can_be_kept)
