"""What the leader tells before it has applied a command is what the state then says, in any state that chance makes."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from depalma.model import JobSpec, Payload, Report
from depalma.state import commands as c
from depalma.state.commands.origin import Origin
from depalma.state.machine import apply, digest_of
from depalma.state.queries.foresight import first_attempt, success
from tests.unit.state.conftest import Bench, Fuzzer

PLAIN = JobSpec(kind="command", argv=("true",))


def some_submission(fuzzer: Fuzzer) -> c.SubmitJob | c.AddTasks:
    rng, bench = fuzzer.rng, fuzzer.bench
    if rng.random() < 0.3:
        job = rng.choice([fuzzer.job_id(), *(job.id for job in bench.state.jobs.values() if job.open)])
        return c.AddTasks(fuzzer.request(), job, fuzzer.packed(rng.choice([1, 1, 1, 2])), 1, bench.now)
    made = fuzzer.submit()
    return made if rng.random() < 0.5 else replace(made, spec=replace(PLAIN, open=rng.random() < 0.3))


def its_assignment(fuzzer: Fuzzer, submission: c.SubmitJob | c.AddTasks) -> c.AssignTasks:
    state, host = fuzzer.bench.state, fuzzer.host_name()
    if isinstance(submission, c.SubmitJob):
        ref = (state.next_job, submission.spec.first_index, 1)
    else:
        job = state.jobs.get(submission.job)
        ref = (submission.job, job.first + job.total if job else 0, 1)
    term = fuzzer.bench.term - (fuzzer.rng.random() < 0.05)
    return c.AssignTasks(term, host, fuzzer.incarnation(host), (ref,), fuzzer.bench.now)


def submit_and_assign(fuzzer: Fuzzer) -> bool:
    """Returns whether the outcome was foreseen."""
    bench, submission = fuzzer.bench, some_submission(fuzzer)
    assignment = its_assignment(fuzzer, submission)
    first = first_attempt(bench.state, submission, None, assignment)
    _, outcome = bench.do(submission), bench.do(assignment)
    if first is not None:
        assert outcome.value == c.AssignOutcome(((first.job.id, first.task, 1),), first.fence)
        job = bench.state.jobs[first.job.id]
        for field in ("spec", "code_index", "submitted_at", "submitted_by"):
            assert getattr(job, field) == getattr(first.job, field)
        assert job.argument_of(first.task) == ((first.arguments, 0) if first.arguments else (None, -1))
        assert job.running[first.task].gpus == ()
    return first is not None


def finish_one(fuzzer: Fuzzer) -> bool:
    bench, host = fuzzer.bench, fuzzer.host_name()
    known = bench.state.hosts.get(host)
    ref = fuzzer.rng.choice([*(known.attempts if known else ()), fuzzer.ref()])
    report = Report(*ref, fuzzer.rng.choice(["succeeded"] * 5 + ["failed"]), 0, result=Payload(inline=b"v"))
    command = c.FinishTasks(host, fuzzer.incarnation(host), (report,), bench.now)
    after = success(bench.state, command)
    cursor = len(after.job.finished_order) if after else 0
    bench.do(command)
    if after is not None:
        job, done = after.job, after.job.outcome(report.task)
        assert (job.state(), job.is_final) == (after.state, after.is_final)
        assert (len(job.finished_order), job.finished_order[cursor]) == (cursor + 1, report.task)
        assert (done.state, done.result, done.host, done.attempt) == ("succeeded", report.result, host, report.attempt)
    return after is not None


@pytest.mark.one_python
def test_what_is_foreseen_comes_about() -> None:
    started = succeeded = 0
    for seed in range(12):
        fuzzer = Fuzzer(Bench(), Random(seed))
        fuzzer.bench.host("h1", 4)
        for _ in range(60):
            fuzzer.bench.do(fuzzer.step())
            started += submit_and_assign(fuzzer)
            succeeded += finish_one(fuzzer)
    assert min(started, succeeded) > 30, "chance does not get there"


def lone_call(bench: Bench, request: str = "") -> tuple[c.SubmitJob, c.AssignTasks]:
    refs = ((bench.state.next_job, 0, 1),)
    return c.SubmitJob(request, PLAIN, bench.now), c.AssignTasks(1, "h1", "h1-1", refs, bench.now)


@pytest.mark.parametrize("proven", [True, False])
def test_looking_changes_nothing_and_knows_whose_job_it_is(bench: Bench, proven: bool) -> None:
    bench.host()
    (submit, assign), origin, before = lone_call(bench), Origin("ann", proven, "t", ""), digest_of(bench.state)
    first = first_attempt(bench.state, submit, origin, assign)
    assert digest_of(bench.state) == before

    apply(bench.state, submit, 0, origin)
    apply(bench.twin.state, submit, 0, origin)
    assert first.job.submitted_by == bench.state.jobs[1].submitted_by == ("ann" if proven else "")


@pytest.mark.parametrize("request_id", ["once", "long ago\x000"])
def test_a_request_that_may_have_been_done_is_not_foreseen(bench: Bench, request_id: str) -> None:
    bench.host()
    bench.submit(request="once")
    dedup, (submit, assign) = bench.state.dedup, lone_call(bench, request_id)
    complete_from, dedup.complete_from = dedup.complete_from, 2

    assert first_attempt(bench.state, replace(submit, request="new"), None, assign) is not None
    assert first_attempt(bench.state, submit, None, assign) is None
    dedup.complete_from = complete_from


@pytest.mark.parametrize("wrong", [{"arguments": Payload(inline=b"junk")}, {"function_pickle": Payload(inline=b"f")}])
def test_a_spec_like_the_last_good_one_has_its_pickles_checked(bench: Bench, wrong: dict[str, Payload]) -> None:
    bench.ok(c.SubmitJob("", PLAIN, bench.now))

    assert bench.refused(c.SubmitJob("", replace(PLAIN, **wrong), bench.now)).code == "bad_field"


@pytest.mark.parametrize(
    ("first", "options"),
    [
        (c.SetLimit("", "user", "*", 1, 1000.0), {}),
        (c.SetQuota("", "user", "*", {"slots": 1}, 1000.0), {}),
        (None, {"limits": {"licence": 1}, "tags": ("licence",)}),
        (None, {"gpus": 1}),
    ],
)
def test_a_task_is_not_foreseen_if_what_runs_may_leave_no_room(bench: Bench, first: Any, options: Any) -> None:
    bench.host(gpus=1)
    if first is not None:
        bench.ok(first)
    bench.assign((bench.submit(**options).id, 0, 1))
    submit, assign = lone_call(bench)
    submit, before = replace(submit, spec=replace(PLAIN, user="new", **options)), digest_of(bench.state)

    assert first_attempt(bench.state, submit, None, assign) is None
    assert digest_of(bench.state) == before


def test_the_end_of_a_cancelled_job_is_not_foreseen(bench: Bench) -> None:
    bench.host()
    bench.assign((bench.submit().id, 0, 1))
    finish = c.FinishTasks("h1", "h1-1", (Report(1, 0, 1, "succeeded"),), bench.now)
    assert success(bench.state, finish) is not None
    bench.cancel(1)

    assert success(bench.state, finish) is None
