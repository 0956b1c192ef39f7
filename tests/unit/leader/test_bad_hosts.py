"""Whose fault a failure is, and what follows from it."""

from __future__ import annotations

import random
from collections.abc import Callable, Coroutine
from functools import wraps
from itertools import pairwise
from typing import Any

import pytest

from depalma.master.leader.failure_attribution import JOBS, TASKS
from depalma.master.state import commands as c
from depalma.model.attempts.faults import NO_ROOM, NOT_STARTED, Fault
from depalma.model.machines.hosts import HostProblem
from tests.unit.leader.model_lab import SLOTS, Fate, Lab, on_virtual_time

PLAIN: Fate = 0.01, {"outcome": "failed", "exit_code": 1, "error": "exit code 1"}
NOT_FOUND: Fate = (
    0.01,
    {"outcome": "failed", "exit_code": 127, "error": "work: command not found", "fault": Fault(NOT_STARTED)},
)
NO_MODULE: Fate = 0.5, {"outcome": "failed", "error": "Traceback\nModuleNotFoundError: No module named 'secret'"}
NO_INPUTS: Fate = 0.01, {"outcome": "returned", "error": "[Errno 28] No space left on device", "fault": Fault(NO_ROOM)}


def good(took_s: float) -> Fate:
    return took_s, {"outcome": "succeeded", "exit_code": 0}


def virtual(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    return wraps(test)(lambda **arguments: on_virtual_time(test(**arguments)))


@pytest.mark.parametrize("took_s", [0.05, 10])
@pytest.mark.parametrize("bad", [("h1",), ("h1", "h2")])
@pytest.mark.parametrize(("fate", "lost"), [(PLAIN, TASKS - 1), (NOT_FOUND, 0), (NO_MODULE, 0), (NO_INPUTS, 0)])
@virtual
async def test_one_array_is_not_eaten(fate: Fate, lost: int, bad: tuple[str, ...], took_s: float) -> None:
    lab = Lab(4, lambda host, _: fate if host in bad else good(took_s))
    await lab.submit(count=120)
    assert await lab.failed() <= lost * len(bad)
    assert len(lab.hosts["h1"].starts) < 40
    assert lab.suspected() == []  # one job proves nothing


@virtual
async def test_an_array_is_not_eaten_by_a_host_that_turns_bad_nor_after_an_election() -> None:
    lab = Lab(2, lambda host, ref: PLAIN if host == "h1" and ref[1] > 30 else good(1))
    job = await lab.submit(count=400)
    await lab.advance(60.1)
    before = job.counts().failed
    lab.elect()
    assert await lab.failed() == before < 2 * TASKS


@pytest.mark.parametrize(("jobs", "count"), [(1, 100), (100, 1)])
@pytest.mark.parametrize("fate", [PLAIN, NOT_FOUND])
@virtual
async def test_a_queue_waits_for_good_hosts_that_are_busy(fate: Fate, jobs: int, count: int) -> None:
    lab = Lab(2, lambda host, ref: fate if host == "h1" else good(60 if ref[0] == 1 else 1))
    await lab.submit(count=SLOTS, on_host="h2")
    await lab.advance(10)
    for _ in range(jobs):
        await lab.submit(count=count)
    assert await lab.failed() < TASKS


@pytest.mark.parametrize("fate", [PLAIN, NOT_FOUND, NO_MODULE])
@virtual
async def test_jobs_that_come_at_once_to_an_idle_lab_are_not_eaten(fate: Fate) -> None:
    lab = Lab(3, lambda host, _: fate if host == "h1" else good(20))
    for _ in range(60):
        await lab.submit()
    assert await lab.failed() < JOBS
    assert {host for host, _ in lab.suspected()} == {"h1"}


@pytest.mark.parametrize("fate", [PLAIN, NOT_FOUND, NO_MODULE])
@virtual
async def test_quarantines_grow_also_over_elections_and_end_by_themselves(fate: Fate) -> None:
    lab = Lab(3, lambda host, _: fate if host == "h1" else good(0.1))
    for number in (1, 2, 3):
        while len(lab.suspected()) < number:
            await lab.submit()
            await lab.advance(1)
            assert len(lab.state.jobs) < 100
        starts = len(lab.hosts["h1"].starts)
        lab.elect()
        await lab.submit(count=20)
        await lab.advance(5)
        assert (lab.state.hosts["h1"].state, len(lab.hosts["h1"].starts)) == ("suspect", starts)
    assert [(host, why.split()[-2]) for host, why in lab.suspected()] == [("h1", "10"), ("h1", "20"), ("h1", "40")]
    assert "secret" not in str(lab.suspected())
    lab.fate = lambda *_: good(0.1)
    await lab.submit(on_host="h1")
    assert await lab.failed() <= JOBS
    assert lab.state.hosts["h1"].state == "up"


@pytest.mark.parametrize("hosts", [1, 2, 5])
@pytest.mark.parametrize("fate", [PLAIN, NOT_FOUND, NO_MODULE])
@virtual
async def test_faulty_jobs_take_no_host_down(fate: Fate, hosts: int) -> None:
    lab = Lab(hosts, lambda *_: fate)
    for number in range(30):
        await lab.submit(user=f"user{number % 4}", count=50 if number == 20 else 1)
        await lab.advance(number < 10)
    assert await lab.failed() == 79
    assert lab.suspected() == []
    assert lab.clock() < 1030
    if fate is not NOT_FOUND:  # of which nothing runs
        assert sum(len(host.starts) for host in lab.hosts.values()) == 79


@pytest.mark.parametrize("seed", range(8))
@virtual
@pytest.mark.one_python
async def test_faulty_and_flaky_work_among_good_work_takes_no_host_down(seed: int) -> None:
    rng = random.Random(seed)
    fates: dict[tuple[int, int], Fate] = {}

    def fate(_: str, ref: tuple[int, int, int]) -> Fate:
        if lab.state.jobs[ref[0]].spec.retries:
            return PLAIN if ref[2] == 1 else good(0.1)
        return fates.setdefault(ref[:2], rng.choice([PLAIN, PLAIN, NOT_FOUND, NO_MODULE, good(0.1), good(5)]))

    lab = Lab(2 + seed % 3, fate)
    for _ in range(80):
        await lab.submit(count=rng.choice([1, 1, 1, 12]), retries=rng.choice([0, 0, 1]))
        await lab.advance(rng.choice([0, 0, 2]))
    assert await lab.failed() == sum(each[1]["outcome"] == "failed" for each in fates.values())
    assert lab.suspected() == []
    await lab.advance(1)
    assert not lab.leader_services.sessions.review.attribution.jobs
    assert not lab.leader_services.sessions.review.pauses.by_job


@virtual
async def test_jobs_that_work_on_one_host_only_take_the_others_not_down() -> None:
    lab = Lab(4, lambda host, _: good(1) if host == "h4" else NOT_FOUND)
    for _ in range(6):
        await lab.submit(count=20)
        assert await lab.failed() < 20
    assert lab.suspected() == []


@virtual
async def test_what_is_not_restartable_never_runs_twice_and_the_host_is_found() -> None:
    lab = Lab(2, lambda host, _: PLAIN if host == "h1" else good(0.1))
    for _ in range(40):
        await lab.submit(restartable=False)
        await lab.advance(0.3)
    assert await lab.failed() < 4 * JOBS + 1
    assert sum(len(host.starts) for host in lab.hosts.values()) == 40
    assert lab.suspected()[0][0] == "h1"


@pytest.mark.parametrize("fields", [{}, {"count": 2, "gang": 2}])
@pytest.mark.parametrize("fate", [PLAIN, NO_INPUTS])
@virtual
async def test_nothing_restarts_without_a_pause_and_others_go_on(fate: Fate, fields: dict[str, int]) -> None:
    lab = Lab(1, lambda _, ref: fate if ref[0] == 1 else good(0.01))
    await lab.submit(retries=1000, **fields)
    await lab.advance(60)
    other = await lab.submit(count=4)
    await lab.advance(0.1)
    assert other.is_final
    times = [at for at, ref in lab.hosts["h1"].starts if ref[:2] == (1, 0)]
    pauses = [later - earlier for earlier, later in pairwise(times)]
    assert (len(times) < 20, min(pauses) >= 0.1, pauses[-1] > 10) == (True, True, True), pauses


@virtual
async def test_a_job_that_is_kept_from_a_host_leaves_it_to_others_and_is_queued_ahead_elsewhere() -> None:
    lab = Lab(2, lambda host, ref: NOT_FOUND if (host, ref[0]) == ("h1", 1) else good(0.02))
    await lab.submit(count=1000)
    await lab.advance(1)
    other = await lab.submit(count=8)
    await lab.advance(0.2)
    assert other.is_final
    assert lab.hosts["h2"].waiting


@virtual
async def test_a_task_that_fills_every_disk_ends() -> None:
    def fill(name: str, _: object) -> Fate:
        lab.hosts[name].problems = (HostProblem("disk", "full"),)
        lab.hosts[name].beat()
        lab.hosts[name].problems = ()
        return PLAIN

    for hosts, attempts in ((1, 2), (8, 4)):
        lab = Lab(hosts, fill)
        await lab.submit()
        assert await lab.failed() == 1
        assert sum(len(host.starts) for host in lab.hosts.values()) == attempts


@virtual
async def test_a_missing_group_costs_a_host_no_work() -> None:
    lab = Lab(3, lambda *_: good(0.1))
    lab.hosts["h1"].problems = (HostProblem("groups", "it lacks input"),)
    await lab.advance(10)
    assert lab.suspected() == []


@virtual
async def test_clocks_and_gpus_take_no_majority_down_and_a_drain_ends() -> None:
    lab = Lab(3, lambda *_: good(0.1))
    for host in lab.hosts.values():
        host.clock_ahead_s = 4000  # it is the leader's that is wrong
    await lab.advance(10)
    assert lab.suspected() == []
    for host in lab.hosts.values():
        host.clock_ahead_s, host.problems = 0, (HostProblem("gpu", "no driver"),)
    await lab.advance(3)
    assert [host.state for host in lab.state.hosts.values()] == ["suspect", "up", "up"]
    with_gpu, without = await lab.submit(gpus=1), await lab.submit()
    await lab.execute(c.DrainHost("", "h1", None, lab.wall()))
    await lab.advance(3)
    assert (with_gpu.queued, without.is_final, lab.state.hosts["h1"].shown_state) == (1, True, "drained")
    lab.hosts["h3"].problems = ()
    assert await lab.failed() == 0


@virtual
async def test_an_array_whose_inputs_fit_nowhere_is_not_tried_task_after_task() -> None:
    lab = Lab(1, lambda *_: NO_INPUTS)
    await lab.submit(count=1000)
    await lab.advance(2)
    assert len(lab.hosts["h1"].starts) < 10 * SLOTS


@virtual
async def test_a_job_that_begins_to_fail_everywhere_runs_nothing_twice() -> None:
    lab = Lab(2, lambda host, ref: good(0.5) if ref[1] < 16 else (0.01 if host == "h1" else 0.5, PLAIN[1]))
    await lab.submit(count=60)
    assert await lab.failed() == 44
    assert sum(len(host.starts) for host in lab.hosts.values()) == 60
