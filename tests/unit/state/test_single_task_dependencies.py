"""Jobs that wait for one task of another job, and the conditions that users state beside an input."""

from __future__ import annotations

import random

import pytest

from depalma.master.state import commands as c
from depalma.model import Dependency, JobSpec
from depalma.model.jobs import merged_dependencies
from tests.support.seeds import SEED
from tests.unit.state.test_state_brought_back import retry
from tests.unit.state.test_state_dependencies import end

INPUT = Dependency(1, files=".")


def test_only_the_named_tasks_count(bench):
    sweep = bench.submit(4)
    both = bench.submit(after=(Dependency(1, task=1), Dependency(1, task=2)))
    doomed, absent = (bench.submit(after=(Dependency(1, task=task),)) for task in (0, 9))

    end(bench, sweep, "failed", 0)
    end(bench, sweep, "succeeded", 1)
    bench.check_snapshot()
    assert both.state() == "blocked"
    assert doomed.cancel_reason == "waited for task 1.0 to succeed; it failed"

    end(bench, sweep, "succeeded", 2)
    assert (both.state(), absent.state()) == ("queued", "blocked")

    end(bench, sweep, "succeeded", 3)
    retry(bench, sweep)
    assert doomed.state() == "blocked"
    bench.cancel(sweep.id)
    assert absent.cancel_reason == "waited for task 1.9 to succeed; it does not exist"


def test_a_member_of_a_gang_counts_when_its_job_is_over(bench):
    bench.host()
    bench.submit(2, gang=2)
    waiter = bench.submit(after=(Dependency(1, task=0),))
    bench.dispatch()

    bench.finish((1, 0, 1))
    assert waiter.state() == "blocked"
    bench.finish((1, 1, 1))
    assert waiter.state() == "queued"


def test_the_way_on_is_named(bench):
    sweep = bench.submit(2)
    end(bench, sweep, "failed", 0)
    end(bench, sweep, "succeeded", 1)

    assert "job:1.1 takes the files of one" in bench.submit(after=(INPUT,)).cancel_reason


def test_random_commands_leave_nobody_waiting_for_an_ended_task(bench, make_fuzzer):
    """The bench checks the invariants after each command."""
    rng = random.Random(SEED)
    fuzzer = make_fuzzer(bench, rng)
    for step in range(500):
        bench.do(fuzzer.step())
        if step % 10 == 0:
            tasks = rng.sample([None, 0, 1, 2], 2)
            after = tuple(Dependency(fuzzer.job_id(), rng.choice(["ok", "any"]), task=task) for task in tasks)
            bench.do(c.SubmitJob("", JobSpec(kind="command", argv=("true",), after=after), bench.now))
            bench.check_snapshot()


@pytest.mark.parametrize(
    ("stated", "merged"),
    [
        ([Dependency(1)], [INPUT]),
        ([Dependency(2, "any")], [Dependency(2, "any"), INPUT]),
        ([Dependency(1, "any")], [Dependency(1, "any", files=".")]),
        ([Dependency(1, each=True)], [Dependency(1, each=True, files=".")]),
        ([Dependency(1, each=True), Dependency(1, "any")], [Dependency(1, each=True), Dependency(1, "any", files=".")]),
    ],
)
def test_an_input_takes_the_stated_condition(stated, merged):
    assert merged_dependencies([*stated, INPUT]) == tuple(merged)
