"""The work of a command grows with its size and no faster, and is done in short steps."""

from __future__ import annotations

import gc
import random
import sys
from collections import Counter

import pytest

from depalma.master.scheduler.dispatcher import HostOffer, plan_in_steps
from depalma.master.state import commands as c
from depalma.master.state import completions, steps
from depalma.master.state.invariants import check_invariants
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.queries.events import events_after
from depalma.master.state.queries.views import job_view, task_views
from depalma.model import Load
from tests.support.large_commands import AT, SHAPES, WITH_HUGE_ARRAYS, unlike_sizes


def set_batch(monkeypatch, size):
    for module in (steps, completions):
        monkeypatch.setattr(module, "BATCH", size)
    monkeypatch.setattr(completions, "_MOST_SORTED", 20 * size)


class Lines:
    """Counts the lines of Python that the commands of a shape run: in all, and in the longest step of each."""

    def __init__(self):
        self.total, self.longest = Counter(), Counter()
        self._count = 0
        self._machine = ClusterStateMachine()

    def play(self, shape, scale):
        commands, answer = shape(scale), None
        while True:
            try:
                what, command = commands.send(answer)
            except StopIteration:
                break
            answer = self._apply(what, c.encode(command)).value
        check_invariants(self._machine.state)
        return self

    def _trace(self, frame, event, argument):
        self._count += 1
        return self._trace

    def _apply(self, what, data):
        if not what:
            return self._machine.apply(data, 1)
        return self.run(what, self._machine.apply_in_steps(data, 1))

    def run(self, what, work):
        earlier_trace = sys.gettrace()
        while True:
            self._count = 0
            gc.disable()  # A collection would run the finalizers of whatever earlier tests have left, and count them.
            sys.settrace(self._trace)
            try:
                next(work)
            except StopIteration as end:
                return end.value
            finally:
                sys.settrace(earlier_trace)
                gc.enable()
                self.total[what] += self._count
                self.longest[what] = max(self.longest[what], self._count)


@pytest.mark.one_python
@pytest.mark.parametrize("shape", SHAPES)
def test_ten_times_the_size_is_ten_times_the_work_in_short_steps(shape, monkeypatch):
    set_batch(monkeypatch, 20)
    scale = 0.0005 if shape in WITH_HUGE_ARRAYS else 0.005

    small, large = Lines().play(shape, scale), Lines().play(shape, 10 * scale)

    assert large.total
    for what in large.total:
        assert large.total[what] <= 13 * small.total[what], what
        assert large.longest[what] <= 5_000, what


def test_the_finalizers_of_other_tests_garbage_are_not_counted():
    class Cycle:
        def __del__(self):
            for _ in range(1000):
                pass

    def work():
        garbage = Cycle()
        garbage.itself = garbage
        del garbage
        yield list(map(list, [()] * 100_000))  # So many new objects are due a collection.

    lines = Lines()
    lines.run("work", work())
    assert lines.longest["work"] < 100


def test_a_round_over_ten_times_the_job_classes_is_ten_times_the_work_in_short_steps(make_bench):
    lines = Lines()
    for scale in (0.005, 0.05):
        bench = make_bench()
        offers = {name: HostOffer(bench.host(name).incarnation, 2, 0, Load()) for name in "abcde"}
        bench.ok(next(unlike_sizes(scale))[1])
        assert lines.run(scale, plan_in_steps(bench.state, offers, {}, AT, 1, 2_000))

    assert lines.total[0.05] <= 13 * lines.total[0.005]
    assert lines.longest[0.05] <= 5_000


def shown(state):
    """Returns all that users see of jobs, tasks and events."""
    jobs = [(job_view(state, job), list(task_views(state, job))) for job in state.jobs.values()]
    return jobs, events_after(state, 0, 10**6)


@pytest.mark.parametrize("seed", range(3))
def test_jobs_can_be_shown_at_every_pause_and_batches_change_nothing(seed, make_bench, make_fuzzer, monkeypatch):
    bench, paused = make_bench(), ClusterStateMachine()
    fuzzer = make_fuzzer(bench, random.Random(seed))
    for _ in range(300):
        bench.do(fuzzer.step())
    set_batch(monkeypatch, 1)

    for index, data in enumerate(bench.log, 1):
        for _ in paused.apply_in_steps(data, index):
            assert paused.state.is_in_use
            shown(paused.state)
        assert not paused.state.is_in_use

    assert paused.state_hash == bench.machine.state_hash
    assert shown(paused.state) == shown(bench.state)
