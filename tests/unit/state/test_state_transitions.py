"""Every pair of task states: the legal ones happen, by the command the table names, and no other ever does."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from typing import get_args

import pytest

import depalma.master.state
from depalma import items
from depalma.master.state import commands as c
from depalma.master.state.task_states import TRANSITIONS
from depalma.model import Dependency, HostFacts, JobSpec, Payload, Report, TaskState
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.jobs import DataVersion, EachFile
from depalma.model.submission.sources import Source, SourceGroup
from tests.unit.state.pipeline_makers import CALL, large
from tests.unit.state.reuse_makers import comparison
from tests.unit.state.test_pilots import PILOTS

pytestmark = pytest.mark.one_python

REACHABLE = (
    "held",
    "blocked",
    "queued",
    "assigned",
    "running",
    "suspended",
    "succeeded",
    "failed",
    "cancelled",
    "timed_out",
    "lost",
    "pruned",
)
REF = (1, 0, 1)
COMMAND = {"kind": "command", "argv": ("true",), "count": 2}


LIVE = ("held", "blocked", "queued", "assigned", "running")


def bring(bench, word: str, cancelled: bool, **spec: object) -> None:
    """Brings task 1.0 into a state; task 1.1 keeps its job alive."""
    bench.host("h1")
    if word == "blocked" or (word == "held" and cancelled):
        source = JobSpec(kind="command", argv=("x",), count=2)
        after = (Dependency(-2, "ok", each=True),)
        bench.ok(c.SubmitGraph("", (JobSpec(**COMMAND, hold=word == "held", after=after), source), bench.tick()))
        bench.assign((2, 0, 1), (2, 1, 1))
        return
    bench.submit(2, hold=word == "held", open=True, start_within_s=100.0, **spec)
    if word in ("held", "queued"):
        return
    bench.assign(REF, (1, 1, 1))
    if word in ("running", "lost"):
        bench.start(REF)
    if cancelled:
        bench.cancel(1)
    if word in ("succeeded", "failed", "timed_out", "cancelled", "pruned"):
        bench.finish(REF, outcome=word)
    if word == "lost":
        bench.lose()


def battery() -> dict[str, c.AnyLogCommand]:
    """Every command, aimed at task 1.0, with right and wrong attempts."""
    host, life, at = "h1", "h1-1", 5000.0
    made: dict[str, c.AnyLogCommand] = {
        "submit": c.SubmitJob("", JobSpec(kind="command", argv=("x",)), at),
        "add": c.AddTasks("", 1, Payload(inline=items.pack([b"a"])), 1, at),
        "close": c.CloseJob("", 1, at),
        "cancel": c.CancelJobs("", (1,), at),
        "forget": c.ForgetJobs((1,), at),
        "start": c.StartTasks(host, life, ((*REF, at),), at),
        "start late": c.StartTasks(host, life, ((1, 0, 2, at),), at),
        "suspect": c.HostSuspect(host, life, "x", at),
        "recovered": c.HostRecovered(host, life, at),
        "host lost": c.HostLost(host, life, "x", at),
        "up": c.HostUp(host, life, HostFacts(2, 2, 1, 0, "", "", ""), at),
        "up anew": c.HostUp(host, "h1-2", HostFacts(2, 2, 1, 0, "", "", ""), at),
        "add host": c.AddHost("", "h9", (), {}, 0, 1, 0, at),
        "hold": c.HoldJobs("", (1,), at),
        "release": c.ReleaseJobs("", (1,), at),
        "suspend": c.SuspendJobs("", (1,), at),
        "resume": c.ResumeJobs("", (1,), at),
        "retry": c.RetryJobs("", (1,), at),
        "set": c.SetJobs("", (1,), at, priority=3),
        "fail queued": c.FailQueuedTasks((1,), "no host can install it", at),
        "time": c.PassTime(at),
        "code": c.AddCode("", "pkg", "module", "a" * 64, 1, "ann", at),
        "ack": c.AckCode(host, life, 0, "", "sig", at),
    }
    for number in (1, 2):
        made[f"assign {number}"] = c.AssignTasks(1, host, life, ((1, 0, number),), at)
        for outcome in ("succeeded", "failed", "timed_out", "cancelled", "pruned", "returned", "nonsense"):
            report = Report(1, 0, number, outcome)
            made[f"{outcome} {number}"] = c.FinishTasks(host, life, (report,), at)
    for outcome in ("succeeded", "failed", "pruned"):
        made[f"source {outcome}"] = c.FinishTasks(host, life, (Report(2, 0, 1, outcome),), at)
    return made


def moves_from(make_bench, word: str, *, suspended: bool = False) -> set[tuple[str, str]]:
    """Returns all moves that any one command can make from a state, or of what is in it in a suspended job."""
    found = set()
    if word == "suspended":
        return set().union(*(moves_from(make_bench, live, suspended=True) for live in LIVE))
    for retries, restartable, cancelled, held, backoff_s in product((0, 1), *[(True, False)] * 3, (0.0, 9.0)):
        if (word == "lost" and (restartable or cancelled)) or (word in ("failed", "timed_out") and retries):
            continue
        if backoff_s and not retries:
            continue
        start = make_bench()
        bring(start, word, cancelled, retries=retries, restartable=restartable, backoff_s=backoff_s)
        if held and word not in ("held", "blocked", "queued"):
            start.do(c.HoldJobs("", (1,), 4000.0))
        if suspended:
            start.do(c.SuspendJobs("", (1,), 4500.0))
        before = start.state.jobs[1].state_of(0)
        assert before == word or (suspended and before == "suspended") or cancelled
        for command in battery().values():
            bench = start.replayed()
            bench.do(command)
            if 1 in bench.state.jobs:
                found.add((before, bench.state.jobs[1].state_of(0)))
    return found


def moves_by_reuse(make_bench) -> set[tuple[str, str]]:
    bench = make_bench()
    bench.host("h1")
    bench.ok(comparison(bench, bench.submit(reuse=True)))
    bench.dispatch()
    bench.finish(REF)
    bench.ok(comparison(bench, bench.submit(reuse=True)))
    return bench.seen


def moves_without_outputs(make_bench) -> set[tuple[str, str]]:
    bench = make_bench()
    bench.host("h1")
    bench.submit(open=True, outputs=("*.csv",))
    bench.dispatch()
    bench.finish(REF)
    bench.ok(c.CloseJob("", 1, bench.tick()))
    return bench.seen


def moves_in_a_gang(make_bench) -> set[tuple[str, str]]:
    """Returns the moves that the ends of other members can make; a second gang keeps the job alive."""
    found = set()
    for retries, held, backoff_s, first in product((0, 1), (True, False), (0.0, 9.0), ("succeeded", "cancelled")):
        bench = make_bench()
        bench.host("h1", slots=4)
        bench.submit(4, gang=2, retries=retries, backoff_s=backoff_s)
        bench.dispatch()
        if first == "succeeded":
            bench.finish(REF, outcome=first)
        if held:
            bench.ok(c.HoldJobs("", (1,), bench.tick()))
        bench.finish((1, 1, 1), outcome="failed")
        if first != "succeeded":
            bench.finish(REF, outcome=first)
        bench.ok(c.RetryJobs("", (1,), bench.tick()))
        found |= bench.seen
    return found


def moves_of_dependents(make_bench) -> set[tuple[str, str]]:
    """Returns the moves of a task that was cancelled because another one failed, which is then retried."""
    found = set()
    for steer in (c.ReleaseJobs, c.HoldJobs, c.SuspendJobs):
        bench = make_bench()
        bring(bench, "blocked", False)
        bench.finish((2, 0, 1), outcome="failed")
        bench.ok(steer("", (1,), bench.tick()))
        bench.ok(c.RetryJobs("", (2,), bench.tick()))
        found |= bench.seen
    bench = make_bench()  # This time, a second task that it has waited for was pruned meanwhile.
    bench.host("h1")
    sources = bench.submit(), bench.submit()
    bench.submit(after=tuple(Dependency(source.id, each=True) for source in sources))
    for source, outcome in zip(sources, ("failed", "pruned"), strict=True):
        bench.assign((source.id, 0, 1))
        bench.finish((source.id, 0, 1), outcome=outcome)
    bench.ok(c.RetryJobs("", (1,), bench.tick()))
    return found | bench.seen


def moves_without_files(make_bench) -> set[tuple[str, str]]:
    """Returns the move of the task that stands for all in a job for which no file is found."""
    bench = make_bench()
    bench.submit(each_file=EachFile(pattern="*", data=DataVersion("corpus")))
    bench.ok(c.AddFileTasks(1, Payload(), Payload(), 0, bench.tick(), problem="no file matches"))
    return bench.seen


def moves_without_best(make_bench):
    """Returns the moves of a held and a cancelled task that are to take the best of a job without values."""
    bench = make_bench()
    bench.host()
    bench.submit()
    for _ in range(2):
        bench.submit(hold=True, after=(Dependency(1), Dependency(1, files=".", best="loss")))
    bench.cancel(3)
    bench.assign(REF)
    bench.finish(REF)
    bench.ok(c.RetryJobs("", (3,), bench.tick(), cancelled=True))
    return bench.seen


def moves_after_lost_results(make_bench):
    """In a log of 0.7, job 3 misses the result of job 2, which is suspended, or whose source was forgotten."""
    found = set()
    for before in (c.SuspendJobs("", (2,), 1.0), c.ForgetJobs((1,), 1.0)):
        bench = make_bench()
        bench.release = "0.7"
        bench.host()
        bench.submit(**CALL)
        is_open = isinstance(before, c.SuspendJobs)
        bench.submit(**CALL, durable=False, open=is_open, sources=(SourceGroup(0, 1, (Source(0, 1, 0),)),))
        for job in (1, 2):
            bench.assign((job, 0, 1))
            bench.finish((job, 0, 1), result=large(job))
        bench.ok(before)
        bench.submit(2, **CALL, sources=(SourceGroup(0, 2, (Source(0, 2, 0),)),))
        bench.assign((3, 0, 1))
        bench.finish((3, 0, 1), outcome="returned", fault=Fault(faults.MISSING_BLOB, large(2).digest))
        found |= bench.seen
    return found


def moves_of_a_cancelled_job(make_bench, word: str) -> set[tuple[str, str]]:
    """Returns the moves of a task that has ended so, when its cancelled job is retried with the one it waited for."""
    bench = make_bench()
    bench.host("h1")
    bench.submit()
    bench.submit(2, after=(Dependency(1, "any"),), restartable=False)
    bench.cancel(1)
    bench.assign((2, 0, 1))
    if word == "lost":
        bench.lose()
    else:
        bench.finish((2, 0, 1), outcome=word)
    bench.cancel(2)
    bench.ok(c.RetryJobs("", (1, 2), bench.tick(), cancelled=True))
    return bench.seen


def moves_of_pilots(make_bench) -> set[tuple[str, str]]:
    """Returns the moves of pilots that wait when their job is closed."""
    bench = make_bench()
    for waits in ({"hold": True}, {"start_at": bench.now + 100}):
        bench.ok(c.CloseJob("", bench.submit(**PILOTS, **waits).id, bench.tick()))
    return bench.seen


@pytest.mark.parametrize("word", REACHABLE)
def test_moves(word, make_bench):
    """What happens from a state, over all commands and kinds of job, is exactly what the table says."""
    legal = {pair for pair in TRANSITIONS if pair[0] == word}
    in_gangs = {pair for pair in moves_in_a_gang(make_bench) if pair[0] == word}
    found = moves_from(make_bench, word) | moves_of_dependents(make_bench) | moves_after_lost_results(make_bench)
    found |= moves_without_files(make_bench) | moves_without_best(make_bench)
    found |= moves_by_reuse(make_bench) | moves_without_outputs(make_bench) | moves_of_pilots(make_bench)
    if word in ("failed", "timed_out", "lost"):
        found |= moves_from(make_bench, word, suspended=True) | moves_of_a_cancelled_job(make_bench, word)

    assert {pair for pair in found if pair[0] == word and pair[1] != word} | in_gangs == legal


def test_the_table_speaks_of_known_states():
    """And what has ended stays so, unless it, what it waited for, or another one of its gang, failed and is retried.

    Only a job's end without outputs takes a success back.
    """
    words = set(get_args(TaskState))
    for (start, end), cause in TRANSITIONS.items():
        assert {start, end} <= words
        if start in ("succeeded", "cancelled"):
            assert "gang" in cause or "outputs" in cause or cause.startswith(("as to queued", "RetryJobs"))
        elif start not in (*LIVE, "suspended"):
            assert start in ("failed", "timed_out", "lost")
            assert cause.startswith("RetryJobs")


def test_design_shows_the_table():
    text = (Path(depalma.master.state.__file__).parent / "DESIGN.md").read_text()

    assert "".join(f"| {start} | {end} | {cause} |\n" for (start, end), cause in TRANSITIONS.items()) in text
