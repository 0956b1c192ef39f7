"""Which ended jobs age and the limits of memory remove, and what `--keep` exempts."""

from __future__ import annotations

import msgspec
import pytest

from depalma.common import config
from depalma.master.api.views.lifetimes import lifetimes_of
from depalma.master.jobarchive import record
from depalma.master.leader.job_outputs import files_of, left_on_host
from depalma.master.state import commands as c
from depalma.master.state.handlers.submissions import removal_problem
from depalma.master.state.queries import lasting_jobs
from depalma.master.state.queries.lasting_jobs import DAY_S, HistoryRule, due_jobs, ended_jobs, old_results
from depalma.master.state.snapshot import codec
from depalma.master.state.steps import at_once
from depalma.model import Dependency, Payload
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.submission.job_changes import JobChanges

RULE = HistoryRule(days=30, most_jobs=100, results_last=True)
CALL = {"kind": "function", "argv": (), "function": "math:sqrt"}


@pytest.fixture(autouse=True)
def _host(bench):
    bench.host(slots=8)


def run(bench, *, model=False, tasks=1, **spec):
    """Runs the first task, and cancels the others."""
    job = bench.submit(tasks, outputs=("model" if model else "**",), **spec)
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


def lifetimes(bench, job, settings=None):
    settings = settings or config.Settings()
    ended = at_once(ended_jobs(bench.state, RULE._replace(results_last=settings.results_last)))
    return lifetimes_of(bench.state.jobs[job], ended, settings, bench.now)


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


def test_the_user_who_has_the_most_jobs_loses_first(bench):
    of_ann = [run(bench, user="ann") for _ in range(3)]
    of_cy = run(bench, user="cy")
    of_bob = [run(bench, user="bob", model=True) for _ in range(9)]
    assert due(bench, 0, most_jobs=7) == of_bob[:6]
    assert due(bench, 0, most_jobs=5) == [of_ann[0], *of_bob[:7]]
    assert due(bench, 0, most_jobs=0) == [*of_ann, of_cy, *of_bob]


def test_the_user_who_has_the_most_old_tasks_loses_first(bench, monkeypatch):
    monkeypatch.setattr(lasting_jobs, "MAX_OLD_TASKS", 10)
    run(bench, model=True, tasks=4, user="ann")
    of_bob = [run(bench, model=True, tasks=tasks, user="bob") for tasks in (2, 3, 2, 2)]
    assert due(bench, 31) == [of_bob[1]]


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
    outputs, logs = lifetimes(bench, run(bench, model=True), spelt_out)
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
        return {one.things: one.how_long for one in lifetimes(bench, job)}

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
    monkeypatch.setattr("depalma.master.api.views.lifetimes.MAX_OLD_TASKS", 3)
    monkeypatch.setattr("depalma.master.api.views.lifetimes.MAX_KEPT_TASKS", 2)
    for tasks, lasts, can_be_kept in [(2, True, True), (3, True, False), (4, False, False)]:
        how_long = lifetimes(bench, run(bench, model=True, tasks=tasks))[0].how_long
        assert ("while there is room" in how_long, "--keep" in how_long) == (lasts, can_be_kept)


def test_a_source_is_said_to_stay_as_long_as_the_rule_keeps_it(bench):
    source = run(bench, model=True)
    alone = lifetimes(bench, source)[0].how_long
    bench.tick(10 * DAY_S)
    reader = run(bench, model=True, after=taking(source))
    assert alone[:16] < lifetimes(bench, source)[0].how_long[:16] == lifetimes(bench, reader)[0].how_long[:16]
    bench.ok(setting(bench, reader, keep=True))
    assert lifetimes(bench, source)[0].how_long == f"for as long as job {reader} is kept, which was made from it"
    assert due(bench, 365, results_last=False) == []


def test_a_kept_job_holds_all_jobs_behind_it_until_it_is_unkept_or_removed(bench):
    chain = [run(bench, model=True)]
    before = run(bench, model=True)
    for _ in range(3):
        chain.append(run(bench, model=True, after=(*taking(chain[-1]), Dependency(before))))
    bench.ok(setting(bench, chain[-1], keep=True))
    assert due(bench, 365, results_last=False) == due(bench, 0, most_jobs=0) == [before]
    assert bench.ok(c.ForgetJobs(tuple(chain), bench.now, "the store needed room")) == ()
    assert bench.ok(c.RemoveJobs("", tuple(chain), bench.tick(), unless_kept=tuple(chain))) == ()
    assert f"job {chain[-1]} is kept" in lifetimes(bench, chain[0])[0].how_long
    assert [job.id for job in at_once(lasting_jobs.kept_readers(bench.state))[chain[0]]] == chain[-1:]

    bench.ok(setting(bench, chain[-1], keep=False))
    assert set(chain) <= set(due(bench, 365, results_last=False))
    bench.ok(setting(bench, chain[-1], keep=True))
    bench.ok(c.RemoveJobs("", (chain[-1],), bench.tick()))
    assert set(chain) <= set(due(bench, 365, results_last=False))


def test_keeping_passes_only_through_jobs_of_the_same_user(bench):
    chain = []
    for user in ("bob", "ann", "ann", "bob", "bob"):
        chain.append(run(bench, model=True, user=user, after=taking(chain[-1]) if chain else ()))
    bench.ok(setting(bench, chain[-1], keep=True))
    assert due(bench, 365, results_last=False) == chain[:2]
    assert f"job {chain[-1]} of bob is kept" in lifetimes(bench, chain[2])[0].how_long
    run(bench, model=True, user="ann", keep=True, after=taking(run(bench, user="ann", after=taking(chain[2]))))
    assert due(bench, 365, results_last=False) == [], "Bob's job is nearer, but Ann's holds more"


def test_a_job_that_a_kept_one_of_its_user_needs_goes_only_with_that(bench):
    def removal(*jobs):
        return c.RemoveJobs("", jobs, bench.tick())

    first = run(bench, model=True)
    second = run(bench, model=True, keep=True, after=taking(first))
    run(bench, model=True, user="another", keep=True, after=taking(first))
    third = run(bench, model=True, keep=True, after=taking(second))
    assert f"depalmactl set {second} --no-keep" in bench.refused(removal(first)).message
    assert f"depalmactl set {third} --no-keep" in bench.refused(removal(first, second)).message
    bench.state.log_release = 7
    assert at_once(removal_problem(bench.state, [first])) is None, "an old log replays as it was"
    bench.state.log_release = bench.twin.state.log_release
    assert bench.ok(removal(first, second, third)) == (first, second, third)


def test_an_old_log_forgets_the_sources_of_a_kept_jobs_sources_as_it_did(bench):
    first = run(bench, model=True)
    second = run(bench, model=True, after=taking(first))
    run(bench, model=True, after=taking(second), keep=True)
    bench.state.log_release = 7
    assert at_once(lasting_jobs.exempt_jobs(bench.state)) & {first, second} == {second}
    bench.state.log_release = bench.twin.state.log_release


async def test_left_files_become_the_outputs_of_one_task_of_a_kept_job(bench):
    job, archive = bench.submit(2), Payload(digest="a" * 64, size_bytes=9)
    for task in (0, 1):
        bench.assign((job.id, task, 1))
        bench.finish((job.id, task, 1), directory=DirectoryReport(files=1, files_bytes=5, names=("model",)))
    assert bench.refused(c.StoreLeftFiles((job.id, 0, 1), archive, bench.now)).code == "wrong_state"
    bench.ok(setting(bench, job.id, keep=True))
    assert bench.refused(c.StoreLeftFiles((job.id, 0, 2), archive, bench.now)).code == "wrong_state"

    bench.ok(c.StoreLeftFiles((job.id, 0, 1), archive, bench.now))
    assert [(one.outputs, one.directory.files) for one in map(job.outcome, (0, 1))] == [(archive, 0), (None, 1)]
    assert [one.things for one in lifetimes(bench, job.id)] == ["outputs", "left files", "logs"]
    # New readers take the stored files. A host that was told of the left ones before still gets them all.
    assert [left.directory for left in files_of(job).left["h1"]] == ["1"]
    assert [left.directory for left in await left_on_host(None, job, None, "h1")] == ["0", "1"]

    bench.ok(c.StoreLeftFiles((job.id, 1, 1), archive, bench.now))
    bench.check_snapshot()
    assert [one.things for one in lifetimes(bench, job.id)] == ["outputs", "logs"]
    assert record.unpack(record.pack(at_once(record.take(job))).detail).outcome(1).host == "h1"


def test_rm_deletes_the_values_of_variables(bench):
    job = run(bench, env={"KEY": "a secret"})
    assert b"a secret" in b"".join(codec.encode(bench.state, "0" * 32))
    bench.ok(c.RemoveJobs("", (job,), bench.tick()))
    bench.check_snapshot()
    assert b"a secret" not in b"".join(codec.encode(bench.state, "0" * 32))
    assert list(bench.state.jobs[job].spec.env) == ["KEY"]
