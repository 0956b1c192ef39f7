"""What `why -v` says of nested tasks: lent slots, and children that need what waiting tasks hold."""

from __future__ import annotations

from depalma.master.state import commands as c
from depalma.master.state.queries.placement_reasons import explain
from depalma.model.machines.hosts import Isolation
from tests.unit.scheduler.test_lent_slots import child_of, dispatch
from tests.unit.state.conftest import facts
from tests.unit.state.reuse_makers import comparison


def is_deadlocked(bench, job):
    return any(line.startswith("deadlock: ") for line in explain(bench.state, job))


def test_it_is_a_deadlock_only_when_no_holder_can_go_on(bench):
    bench.host(slots=4, gpus=2)
    parents = bench.submit(2, gpus=1)
    first, second = dispatch(bench)
    child = child_of(bench, first, gpus=1)
    assert not is_deadlocked(bench, child)
    child_of(bench, second)
    assert not is_deadlocked(bench, child)
    (middle,) = dispatch(bench)
    assert not is_deadlocked(bench, child)
    grandchild = child_of(bench, middle, gpus=1)
    assert all(is_deadlocked(bench, job) for job in (parents, child, grandchild))
    assert not is_deadlocked(bench, bench.submit(1, gpus=1))
    bench.ok(c.CancelJobs("", (grandchild.id,), bench.now))
    assert not is_deadlocked(bench, child)


def test_a_host_that_may_come_back_is_worth_waiting_for(bench):
    bench.host(gpus=1)
    bench.submit(1, gpus=1)
    child = child_of(bench, dispatch(bench)[0], gpus=1)
    assert is_deadlocked(bench, child)
    bench.host("h2", gpus=1)
    bench.lose("h2")
    assert not is_deadlocked(bench, child)


def test_a_host_that_cannot_seal_is_not_worth_waiting_for(bench):
    bench.host(gpus=1)
    bench.submit(1, gpus=1)
    child = child_of(bench, dispatch(bench)[0], gpus=1, reuse=True)
    bench.ok(comparison(bench, child))
    bench.host("h2", gpus=1)
    bench.ok(c.HostUp("h2", "h2-1", facts(isolation=Isolation(cannot_seal=True)), bench.now))
    assert is_deadlocked(bench, child)


def test_the_slot_of_a_waiting_task_is_shown_as_free(bench):
    bench.host(slots=1)
    parent = bench.submit(1)
    child = child_of(bench, dispatch(bench)[0], 2)
    assert "h1: fits, 1 of 1 CPU is free" in explain(bench.state, child)
    assert f"has given up its slot while it waits for job {child.id}" in explain(bench.state, parent)
    dispatch(bench)
    assert "h1: fits, but 1 of 1 CPU is taken" in explain(bench.state, child)
