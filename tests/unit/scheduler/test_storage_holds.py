"""Tasks that wait for room take nothing, and holds for storage stop no work that has begun."""

from __future__ import annotations

import pytest

from depalma.master.leader.storage_holds import MANY_AWAITING_ROOM, holds_for_room
from depalma.master.scheduler.forecast import Forecaster
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state import commands as c
from depalma.master.state.queries.progress import time_left_s
from depalma.master.state.queries.verdict import verdict_of
from depalma.master.state.steps import at_once
from depalma.model import MasterAddress
from depalma.model.data.storage_holds import OVER_QUOTA
from tests.unit.scheduler.test_kept_worker_dispatch import POOL
from tests.unit.scheduler.test_lent_slots import child_of, dispatch, offers
from tests.unit.scheduler.test_meeting_calls import submit_tree

BOB_IS_OVER = (OVER_QUOTA, "user", "bob")


@pytest.fixture(autouse=True)
def host(bench):
    bench.ok(c.ChangeMasters("", (MasterAddress("m1", "a", 1, 2),), bench.now))
    return bench.host(slots=2, gpus=2)


def await_room(bench, *refs):
    bench.ok(c.AwaitRoom("h1", "h1-1", refs, bench.tick()))
    bench.check_snapshot()


def hold(bench, *holds):
    bench.ok(c.SetStorageHolds(holds, bench.tick()))
    bench.check_snapshot()


def why(bench, job):
    return at_once(verdict_of(bench.state, job, {})).line


@pytest.mark.parametrize("fields", [{}, {"gang": 2}, {"memory_max_bytes": 8 << 30}])
def test_waiting_tasks_give_all_they_had_to_others_and_nothing_to_their_sweep(bench, host, fields):
    needs = {"gpus": 1, "memory_bytes": 4 << 30, "tags": ("lab",)}
    bench.ok(c.SetLimit("", "tag", "lab", 2, bench.now))
    bench.ok(c.SetQuota("", "tag", "lab", {"gpus": 2}, bench.now))
    sweep = bench.submit(4, user="bob", priority=5, timeout_s=60, **needs, **fields)
    ended = dispatch(bench)
    await_room(bench, *ended, *ended)

    assert (host.used, host.taken, dispatch(bench)) == (0, {}, [])
    assert "waits for room in the store for 2 ended tasks" in why(bench, sweep)
    assert time_left_s(bench.state, sweep, bench.now) is None
    other = bench.submit(2, user="ann", **needs)
    forecaster = Forecaster(bench.state, offers(bench), {}, bench.now)
    assert (forecaster.start(sweep).at, forecaster.start(other).at) == (None, bench.now)
    others = dispatch(bench)
    bench.finish(*ended)
    assert (host.used, host.taken["gpus"]) == (2, 200)
    bench.finish(*others)
    assert dispatch(bench) == [(1, 2, 1), (1, 3, 1)]


def test_the_kept_worker_of_a_waiting_call_is_idle_and_can_end(bench, host):
    bench.submit(**POOL)
    (call,) = dispatch(bench)
    await_room(bench, call)
    bench.ok(c.RetireWorkers("h1", (call,), bench.now))
    bench.ok(c.ReleaseWorkers("h1", (call,), bench.now))
    assert host.taken == {}
    assert bench.finish(call).recorded == (call,)


def test_a_waiting_task_runs_again_when_its_host_is_lost(bench):
    bench.submit(gpus=1)
    await_room(bench, *dispatch(bench))
    bench.lose()
    bench.up(life=2)
    assert dispatch(bench) == [(1, 0, 2)]


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_sweep_of_single_jobs_leaves_a_limited_number_of_results_on_hosts(bench, host, is_nested):
    for _ in range(3 * MANY_AWAITING_ROOM):
        bench.submit(user="bob", outputs=() if is_nested else ("out",))
    while started := dispatch(bench):
        for ref in started:
            if bench.state.jobs[ref[0]].spec.outputs:
                await_room(bench, ref)
            else:
                child_of(bench, ref, user="bob", outputs=("out",))
        hold(bench, *holds_for_room(bench.state))

    assert host.awaiting_room.total() == MANY_AWAITING_ROOM
    assert "no room for the results of other tasks of user bob" in why(bench, bench.state.jobs[3 * MANY_AWAITING_ROOM])
    hello = bench.submit(user="ann" if is_nested else "bob")
    assert dispatch(bench) == [(hello.id, 0, 1)]


def test_past_the_quota_nothing_new_starts_and_nobody_makes_way_for_it(bench):
    hold(bench, BOB_IS_OVER)
    urgent = bench.submit(user="bob", cpus=2, priority=9, preempt=True)
    bench.submit(user="ann")

    assert dispatch(bench) == [(2, 0, 1)]
    assert not list(preemptions(bench.state, offers(bench), ()))
    assert bench.assign((1, 0, 1)).refused == (((1, 0, 1), "storage"),)
    assert "user bob stores more than the quota allows" in why(bench, urgent)
    bench.finish((2, 0, 1))
    hold(bench)
    assert dispatch(bench) == [(1, 0, 1)]


def test_past_the_quota_an_evicted_task_goes_on_but_not_one_that_never_began(bench):
    bench.submit(5, user="bob")
    unstarted, training = dispatch(bench)
    bench.start(training)
    hold(bench, BOB_IS_OVER)
    bench.finish(unstarted, outcome="returned")
    bench.finish(training, outcome="moved")
    bench.check_snapshot()
    assert (dispatch(bench), dispatch(bench)) == ([(1, 1, 2)], [])


def test_past_the_quota_a_gang_goes_on_as_a_whole(bench):
    bench.submit(4, user="bob", gang=2)
    first, second = dispatch(bench)
    bench.start(second)
    hold(bench, BOB_IS_OVER)
    bench.finish(second, outcome="moved")
    assert dispatch(bench) == []
    bench.finish(first, outcome="cancelled")
    bench.host("h2", slots=4)
    assert sorted(dispatch(bench)) == [(1, 0, 2), (1, 1, 2)]


def test_past_the_quota_a_running_task_gets_its_children(bench):
    bench.submit(3, user="bob", cpus=2)
    (parent,) = dispatch(bench)
    hold(bench, BOB_IS_OVER)
    child_of(bench, parent, 2, user="bob", outputs=("out",))
    assert dispatch(bench) == [(2, 0, 1), (2, 1, 1)]


def test_a_pipeline_over_its_quota_resumes_the_call_that_had_begun_and_not_a_related_one(bench):
    job = submit_tree(bench, [1, 2, 0, 3], user="bob", retries=1)
    bench.assign((job.id, 0, 1))
    bench.start((job.id, 0, 1))
    bench.finish((job.id, 0, 1), outcome="failed")
    hold(bench, BOB_IS_OVER)

    assert dispatch(bench) == [(job.id, 0, 2)]
    assert dispatch(bench) == []


def test_past_the_quota_room_is_made_only_for_the_tasks_that_go_on(bench):
    urgent = bench.submit(5, user="bob", priority=9, preempt=True)
    unstarted, training = dispatch(bench)
    bench.start(training)
    hold(bench, BOB_IS_OVER)
    bench.finish(unstarted, outcome="returned")
    bench.finish(training, outcome="moved")
    other = bench.submit(2, user="ann")
    bench.assign((other.id, 0, 1), (other.id, 1, 1))

    (victim,) = (ref for each in preemptions(bench.state, offers(bench), ()) for ref in each.refs)
    bench.finish(victim, outcome="moved")
    assert dispatch(bench) == [(urgent.id, 1, 2)]
