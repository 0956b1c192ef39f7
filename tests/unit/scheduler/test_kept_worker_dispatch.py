"""Who gets the GPUs of kept workers, and when."""

from __future__ import annotations

import random

import pytest

from depalma.master.leader.kept_workers import unneeded_workers
from depalma.master.scheduler.dispatcher import HostOffer, parts, plan
from depalma.master.scheduler.preemption import preemptions
from depalma.master.state import commands as c
from depalma.master.state.kept_workers import IDLE_S, LEAST_HOLD_S, LONGEST_HOLD_S
from depalma.model import MasterAddress
from depalma.model.machines.gpus import Card
from tests.unit.state.conftest import facts

POOL = {"kind": "function", "argv": (), "function": "m:f", "keep_state": True, "gpus": 1, "user": "ann"}
FIRST, SECOND = (1, 0, 1), (1, 1, 1)


@pytest.fixture
def host(bench):
    bench.ok(c.ChangeMasters("", (MasterAddress("m1", "a", 1, 2),), bench.now))
    return bench.host(slots=3, gpus=2)


def offers(bench):
    return {host.name: HostOffer(host.incarnation, host.slots, 1000) for host in bench.state.hosts.values()}


def run_round(bench, mean_s=None):
    """Returns the jobs of the tasks that a round assigns."""
    retirements = []
    commands = plan(bench.state, offers(bench), mean_s or {}, bench.now, 1, 1000, retirements=retirements)
    for command in commands:
        assert not bench.ok(command).refused
    for command in retirements:
        bench.ok(command)
    return [ref[0] for command in commands for _, refs in parts(command) for ref in refs]


def retired(host):
    return tuple(name for name, worker in host.workers.items() if worker.retiring)


def warm_up(bench, count=20, **spec):
    bench.submit(count, **POOL | spec)
    assert run_round(bench) == [1, 1]
    bench.finish(FIRST, SECOND)


def test_short_calls_queue_at_their_workers_and_leave_the_other_slots_free(bench, host):
    warm_up(bench)
    assert (host.used, host.taken["gpus"]) == (0, 200)
    assert run_round(bench, {1: 0.1}) == [1] * 6
    assert [len(worker.calls) for worker in host.workers.values()] == [3, 3]
    bench.submit()
    assert run_round(bench, {1: 0.1}) == [2]


def test_a_card_moves_after_the_holding_time_and_only_once_its_worker_is_gone(bench, host):
    warm_up(bench)
    bench.submit(gpus=1, user="bob")
    assert run_round(bench, {1: 0.1}) == [1, 1]
    bench.tick(LEAST_HOLD_S)
    bench.finish(*host.attempts)
    assert run_round(bench) == [1]
    (name,) = retired(host)
    bench.check_snapshot()
    assert bench.ok(c.AssignTasks(1, "h1", "h1-1", ((1, 19, 1),), bench.now, worker=name)).refused[0][1] == "no_worker"
    assert bench.assign((2, 0, 1)).refused[0][1] == "no_room"
    bench.finish(*host.attempts)
    assert run_round(bench) == [1]
    bench.ok(c.ReleaseWorkers("h1", (FIRST, SECOND), bench.now))
    assert run_round(bench) == [2]
    assert len(host.workers) == 1


@pytest.mark.parametrize("wide", [{"gpus": 2}, {"gpus": 1, "count": 2, "gang": 2}])
def test_workers_that_are_never_idle_together_yield_one_by_one(bench, host, wide):
    warm_up(bench)
    run_round(bench)
    bench.tick(LEAST_HOLD_S)
    bench.submit(user="bob", **wide)
    for ref in list(host.attempts):
        assert not run_round(bench)
        bench.finish(ref)
        assert not run_round(bench)
        bench.ok(c.ReleaseWorkers("h1", retired(host), bench.now))
    assert set(run_round(bench)) == {2}


def test_a_job_that_comes_later_gets_no_card_and_one_that_preempts_does_not_wait(bench, host):
    warm_up(bench, priority=1)
    bench.submit(gpus=1, user="bob")
    assert run_round(bench, {1: 0.1}) == [1] * 6
    bench.submit(gpus=1, priority=2, preempt=True)
    (preemption,) = preemptions(bench.state, offers(bench), ())
    worker = host.workers[host.attempts[preemption.refs[0]].worker]
    bench.finish(*worker.calls, outcome="moved")
    assert not run_round(bench)
    assert retired(host) == (worker.name,)
    assert not list(preemptions(bench.state, offers(bench), ()))


def test_without_keep_state_a_worker_is_reused_but_yields_after_its_call(bench, host):
    warm_up(bench, client="ann's", keep_state=False)
    assert run_round(bench) == [1, 1]
    assert set(host.workers) == {FIRST, SECOND}
    bench.submit(gpus=1, user="bob")
    bench.tick(1)
    bench.finish(*host.attempts)
    assert run_round(bench) == [1]
    assert len(retired(host)) == 1


@pytest.mark.parametrize("keep_state", [False, True])
def test_only_keep_state_lets_a_worker_with_gpus_outlast_its_map(bench, host, keep_state):
    warm_up(bench, 2, client="ann's", keep_state=keep_state)
    assert bool(unneeded_workers(bench.state, bench.now)) != keep_state


def test_the_worker_of_one_client_gets_no_call_of_another(bench, host):
    warm_up(bench, 2, client="one")
    bench.submit(**POOL, client="another")
    assert not run_round(bench)
    assert len(retired(host)) == 1


def test_idle_workers_end_unless_a_call_has_come_meanwhile(bench, host):
    warm_up(bench, 2)
    assert not unneeded_workers(bench.state, bench.now + IDLE_S - 1)
    (command,) = unneeded_workers(bench.state, bench.now + IDLE_S)
    bench.submit(**POOL)
    run_round(bench)
    bench.ok(command)
    assert retired(host) == (SECOND,)
    bench.lose()
    assert not host.taken


def test_a_worker_keeps_the_part_that_its_gpu_memory_came_to(bench, host):
    bench.ok(c.NoteCards("h1", "h1-1", (Card(uuid="GPU-a", model="A100", memory_bytes=40 << 30),), bench.now))
    warm_up(bench, gpus=0, gpu_memory_bytes=16 << 30)
    assert run_round(bench, {1: 0.1}) == [1] * 6
    assert host.taken == {"gpus": 80, 0: 80}


def test_a_worker_whose_card_vanishes_gets_no_call_and_the_other_keeps_its_own(bench, host):
    cards = tuple(Card(uuid=f"GPU-{name}", model="A100", memory_bytes=40 << 30) for name in "ab")
    bench.ok(c.NoteCards("h1", "h1-1", cards, bench.now))
    warm_up(bench, gpus=0, gpu_memory_bytes=30 << 30)
    bench.ok(c.NoteCards("h1", "h1-1", cards[1:], bench.now))
    run_round(bench, {1: 0.1})
    bench.check_snapshot()
    assert {host.cards_of(call.gpus) for call in host.attempts.values()} == {cards[1:]}
    assert [each.workers for each in unneeded_workers(bench.state, bench.now)] == [(FIRST,)]


def test_idle_workers_end_if_they_exceed_a_quota(bench, host):
    bench.ok(c.SetQuota("", "user", "ann", {"gpus": 1}, bench.now))
    bench.submit(**POOL)
    run_round(bench)
    bench.finish(FIRST)
    assert not unneeded_workers(bench.state, bench.now)
    bench.submit(gpus=1, user="ann")
    assert run_round(bench) == [2]
    assert [each.workers for each in unneeded_workers(bench.state, bench.now)] == [(FIRST,)]


def test_calls_that_are_queued_at_one_worker_do_not_cost_another_its_card(bench, host):
    bench.ok(c.SetQuota("", "user", "ann", {"gpus": 2}, bench.now))
    warm_up(bench)
    assert not bench.ok(c.AssignTasks(1, "h1", "h1-1", ((1, 2, 1), (1, 3, 1)), bench.now, worker=FIRST)).refused
    assert not unneeded_workers(bench.state, bench.now)


@pytest.mark.parametrize("seed", range(6))
def test_any_mixture_of_jobs_ends_without_waiting_for_idle_times(bench, host, seed):
    rng = random.Random(seed)
    bench.host("h2", slots=1, gpus=1)
    for step in range(300):
        if step < 12:
            spec = {"gpus": rng.choice([0.5, 1, 2]), "user": rng.choice("abc"), "cpus": rng.choice([1, 1, 2])}
            bench.submit(rng.randint(1, 4), open=rng.random() < 0.5, **rng.choice([POOL, POOL, {}]) | spec)
        run_round(bench, dict.fromkeys(bench.state.jobs, rng.choice([0.1, 5.0])))
        one = rng.choice(list(bench.state.hosts.values()))
        if rng.random() < 0.05:
            bench.ok(c.HostUp(one.name, f"{one.name}-{step + 2}", facts(), bench.now, -1, tuple(one.attempts)[:1]))
            bench.check_snapshot()
        bench.finish(*list(one.attempts)[:2], host=one.name, life=int(one.incarnation[3:]))
        bench.ok(c.ReleaseWorkers(one.name, retired(one), bench.tick(rng.choice([1, LONGEST_HOLD_S]))))
        if step >= 12 and not bench.state.ready:
            return
    pytest.fail("some tasks never start")
