"""Tasks that wait for their own tasks: who gets their slots, and that all of them come to an end."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from depalma.master.scheduler.dispatcher import HostOffer, plan
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state import commands as c
from depalma.model.jobs import Parent


def offers(bench, **fields):
    return {host.name: HostOffer(host.incarnation, host.slots, **fields) for host in bench.state.hosts.values()}


def dispatch(bench, nested=True, **fields):
    """One round; the state must accept all of it. Returns the attempts."""
    placed = []
    for command in plan(bench.state, offers(bench, **fields), {}, bench.now, 1, 1000, nested=nested):
        outcome = bench.ok(replace(command, nested=nested))
        assert not outcome.refused
        placed += outcome.accepted
    return placed


def child_of(bench, ref, count=1, **spec):
    return bench.submit(count, parent=Parent(*ref, bench.fences[ref]), **spec)


def test_a_slot_passes_to_the_children_and_back(bench):
    bench.host(slots=1)
    bench.submit(5)
    (parent,) = dispatch(bench)
    bench.submit(1, priority=9)
    job = child_of(bench, parent, 2, open=True)
    for index in range(2):
        assert dispatch(bench) == [(job.id, index, 1)]
        assert dispatch(bench) == []
        bench.finish((job.id, index, 1))
    assert dispatch(bench) == []


def test_children_have_the_whole_quota_once_all_masters_can_count_so(bench):
    bench.host(slots=8)
    bench.ok(c.SetQuota("", "user", "*", {"slots": 3}, bench.now))
    bench.submit(1)
    child_of(bench, dispatch(bench)[0], 9)
    assert len(dispatch(bench, nested=False)) == 2
    assert len(dispatch(bench)) == 1


def test_parents_whose_children_cannot_start_do_not_flood_a_host(bench):
    bench.host(slots=2)
    parents = bench.submit(50)
    while placed := dispatch(bench):
        for ref in placed:
            child_of(bench, ref, hold=True)
    assert len(parents.running) == 4


def test_a_waiting_task_keeps_its_tag_from_others(bench):
    bench.host(slots=4)
    bench.submit(2, limits={"db": 1})
    bench.submit(1)
    holder, other = dispatch(bench)
    own = child_of(bench, holder)
    child_of(bench, other, limits={"db": 1})
    assert dispatch(bench) == [(own.id, 0, 1)]


def test_no_slot_is_lent_to_another_user_or_cluster(bench):
    bench.host(slots=1)
    bench.submit(1, user="ann")
    (parent,) = dispatch(bench)
    child_of(bench, parent, user="bob")
    bench.submit(1, user="ann", parent=Parent(1, 0, 1, 999))
    assert dispatch(bench) == []


def test_a_preempted_child_leaves_its_room_to_the_urgent_job(bench):
    bench.host(slots=1)
    bench.submit(1)
    child_of(bench, dispatch(bench)[0])
    (child,) = dispatch(bench)
    urgent = bench.submit(1, priority=5, preempt=True)
    assert [each.refs for each in preemptions(bench.state, offers(bench), ())] == [(child,)]
    bench.finish(child, outcome="moved")
    assert dispatch(bench) == [(urgent.id, 0, 1)]


@pytest.mark.parametrize("seed", range(10))
def test_trees_of_tasks_end_under_any_limit_and_after_a_restore(bench, seed):
    rng = random.Random(seed)
    for name in ("h1", "h2"):
        bench.host(name, slots=2, groups=("all",))
    kind, name = rng.choice([("user", "*"), ("tag", "t"), ("group", "all")])
    most = rng.choice([2, 3, 9])
    bench.ok(rng.choice([c.SetLimit("", kind, name, most, 1.0), c.SetQuota("", kind, name, {"slots": most}, 1.0)]))
    shapes = [{}, {"cpus": 2}, {"cpus": 0.5}, {"gang": 2}, {"on_host": "h2"}, {"priority": -1}, {"max_running": 1}]
    common = {"tags": ("t",), "group": "all"}
    root = bench.submit(3, **common).id
    depth, children, live = {root: 0}, {}, []
    while not bench.state.jobs[root].is_final:
        live += dispatch(bench)
        able = [ref for ref in live if ref not in children or bench.state.jobs[children[ref]].is_final]
        assert able, f"all of {live} wait"
        ref = rng.choice(able)
        if ref not in children and rng.random() > depth[ref[0]] / 3:
            children[ref] = child_of(bench, ref, 2, **common, **rng.choice(shapes)).id
            depth[children[ref]] = depth[ref[0]] + 1
        else:
            live.remove(ref)
            bench.finish(ref, host=bench.state.jobs[ref[0]].running[ref[1]].host)
        if rng.random() < 0.1:
            bench.check_snapshot()
            bench.machine, bench.twin = bench.twin, bench.machine
