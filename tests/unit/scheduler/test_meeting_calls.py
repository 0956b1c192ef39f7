"""Calls whose results meet in a later call run on one host, and no host is idle for that."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from depalma.master.blobs.data_locations import DataLocations
from depalma.master.scheduler.dispatcher import HostOffer, plan
from depalma.master.scheduler.meeting_calls import SPAN
from depalma.master.scheduler.near_results import meeting_hosts
from depalma.master.state.jobs import Job
from depalma.model import Payload
from depalma.model.submission.sources import SAME_SUBMISSION, Source, SourceGroup
from tests.unit.state.pipeline_makers import CALL, large


def add_hosts(bench: Any, count: int, slots: int = 1) -> None:
    for number in range(1, count + 1):
        bench.host(f"h{number}", slots)


def submit_tree(bench: Any, leaves: list[int], **spec: Any) -> Job:
    """Submits a job that adds its first tasks in pairs, in this order, and then the sums."""
    waiting, groups = leaves.copy(), []
    for task in range(len(leaves), 2 * len(leaves) - 1):
        groups.append(SourceGroup(task, 1, tuple(Source(key, SAME_SUBMISSION, waiting.pop(0)) for key in range(2))))
        waiting.append(task)
    return bench.submit(2 * len(leaves) - 1, **CALL, sources=tuple(groups), **spec)


def transfers(job: Any) -> int:
    pairs = ((task, source.task) for task in range(job.total) for source in job.sources.of_task(task))
    return sum(job.outcome(task).host != job.outcome(source).host for task, source in pairs)


@pytest.mark.parametrize("mean_s", [0.001, 10.0], ids=["queued ahead", "in free slots"])
@pytest.mark.parametrize("is_shuffled", [False, True])
@pytest.mark.parametrize(("hosts", "slots"), [(8, 1), (2, 1), (4, 4)])
def test_a_tree_moves_one_value_a_host(bench: Any, hosts: int, slots: int, is_shuffled: bool, mean_s: float) -> None:
    add_hosts(bench, hosts, slots)
    job = submit_tree(bench, Random(0).sample(range(32), 32) if is_shuffled else list(range(32)))
    while given := bench.dispatch({job.id: mean_s}, ahead=100):
        for host, ref in given:
            bench.finish(ref, host=host, result=large(ref[1]))
    assert transfers(job) == hosts - 1


@pytest.mark.parametrize("seed", range(8))
def test_no_slot_stays_free_and_no_call_is_planned_twice_while_a_host_is_lost(bench: Any, seed: int) -> None:
    chance = Random(seed)
    add_hosts(bench, chance.randint(2, 6), chance.randint(1, 3))
    jobs = [submit_tree(bench, chance.sample(range(20), 20), user=user) for user in ("ann", "bob")]
    bench.dispatch()
    bench.lose("h1")
    hosts = [host for host in bench.state.hosts.values() if host.name != "h1"]
    while not all(job.is_final for job in jobs):
        bench.dispatch({job.id: chance.choice([0.1, 10.0]) for job in jobs}, ahead=4)
        assert all(host.used >= host.slots for host in hosts) or not any(job.wants_host for job in jobs)
        name, ref = chance.choice([(host.name, ref) for host in hosts for ref in host.attempts])
        bench.finish(ref, host=name, result=large(ref[1]))


def test_one_round_fills_more_slots_than_calls_are_sorted_at_once(bench: Any) -> None:
    add_hosts(bench, 3, SPAN // 2)
    submit_tree(bench, list(range(2 * SPAN)))
    tasks = {ref[1] for _, ref in bench.dispatch()}
    assert len(tasks) == 3 * SPAN // 2
    assert tasks >= set(range(SPAN)), "no call is passed by those far behind it"


@pytest.mark.parametrize(("result", "max_running"), [(Payload(inline=b"small"), 0), (large(0), 1)])
def test_calls_keep_their_order_with_small_results_or_one_at_a_time(bench: Any, result: Any, max_running: int) -> None:
    add_hosts(bench, 1)
    job = submit_tree(bench, list(range(8)), max_running=max_running)
    for task in range(job.total):
        assert bench.dispatch() == [("h1", (job.id, task, 1))]
        bench.finish((job.id, task, 1), result=result)


def test_a_single_call_goes_to_the_result_that_its_own_will_meet(bench: Any) -> None:
    add_hosts(bench, 3)
    bench.submit(**CALL)
    bench.assign((1, 0, 1), host="h2")
    bench.finish((1, 0, 1), host="h2", result=large(1))
    bench.submit(**CALL)
    bench.submit(**CALL, sources=(SourceGroup(0, 1, (Source(1, 1, 0), Source(2, 2, 0))),))
    assert bench.dispatch() == [("h2", (2, 0, 1))]


def test_calls_that_share_a_large_argument_are_queued_on_all_hosts(bench: Any) -> None:
    add_hosts(bench, 3)
    job = bench.submit(100, **CALL, sources=(SourceGroup(1, 99, (Source(0, SAME_SUBMISSION, 0),)),))
    bench.dispatch()
    bench.finish((job.id, 0, 1), result=large(0))
    bench.dispatch({job.id: 0.01}, ahead=10)
    assert [host.used for host in bench.state.hosts.values()] == [11, 11, 11]


@pytest.mark.parametrize(("fetches_s", "host"), [([], "h2"), ([0.0, 0.1, 60.0], "h2"), ([2.0, 0.1, 2.0], "h1")])
def test_a_short_call_waits_for_its_data_if_fetches_are_slow(bench: Any, fetches_s: list[float], host: str) -> None:
    add_hosts(bench, 2)
    job = bench.submit(3, **CALL, sources=(SourceGroup(2, 1, (Source(0, SAME_SUBMISSION, 0),)),))
    bench.assign((job.id, 0, 1))
    bench.finish((job.id, 0, 1), result=large(0))
    bench.assign((job.id, 1, 1))
    locations = DataLocations()
    for seconds in fetches_s:
        locations.note_fetch(large(0).size_bytes, seconds)
    offers = {name: HostOffer(f"{name}-1", 1, 100) for name in bench.state.hosts}

    (planned,) = plan(bench.state, offers, {job.id: 0.2}, bench.now, bench.term, 9, bytes_per_s=locations.bytes_per_s)

    assert planned.host == host


@pytest.mark.parametrize("has_both", ["h1", "h2"])
def test_a_result_is_copied_to_its_partner_and_their_reader_runs_there(bench: Any, has_both: str) -> None:
    add_hosts(bench, 3)
    job = submit_tree(bench, [0, 1])
    bench.assign((job.id, 0, 1), host="h1")
    assert not meeting_hosts(bench.state, "h1")
    bench.assign((job.id, 1, 1), host="h2")
    assert meeting_hosts(bench.state, "h1") == {"h2"}
    bench.finish((job.id, 0, 1), host="h1", result=large(0))
    assert meeting_hosts(bench.state, "h2") == {"h1"}
    bench.finish((job.id, 1, 1), host="h2", result=large(1))
    holds = {has_both: {large(0).digest, large(1).digest}}
    offers = {name: HostOffer(f"{name}-1", 1, holds=holds.get(name, ())) for name in bench.state.hosts}

    (planned,) = plan(bench.state, offers, {}, bench.now, bench.term, 9)

    assert planned.host == has_both
