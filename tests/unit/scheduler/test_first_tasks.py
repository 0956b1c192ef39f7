"""Tasks that are assigned with their submission go where the dispatcher would have put them one commit later."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from depalma import items
from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.dispatcher import plan
from depalma.master.scheduler.first_tasks import FirstTasks
from depalma.master.state import commands as c
from depalma.master.state.machine import digest_of
from depalma.model import Dependency, JobSpec, Load, Payload
from tests.unit.state.conftest import Bench

OPTIONS: dict[str, list[Any]] = {
    "cpus": [0.5, 2, 9], "gpus": [0.5, 1], "memory_bytes": [1 << 30, 1 << 45], "on_host": ["h1", "nobody"],
    "pack": [True], "max_running": [1, 2], "first_index": [7], "priority": [-1, 3], "labels": [("disk=ssd",)],
    "prefer": [("disk=ssd",)], "hold": [True], "start_at": [4e9], "timeout_s": [5.0], "preempt": [True],
}  # fmt: skip


def offers_of(bench: Bench, random: Random) -> dict[str, HostOffer]:
    return {
        name: HostOffer(host.incarnation, host.slots, 0, Load(cpu_percent=random.random()), random.choice([0, 0, 0.7]))
        for name, host in bench.state.hosts.items()
    }


def some_command(bench: Bench, random: Random) -> c.SubmitJob | c.AddTasks:
    count, live = random.randint(1, 4), [job.id for job in bench.state.jobs.values() if job.open]
    if live and random.random() < 0.4:
        packed = items.pack([b"x"] * count)
        return c.AddTasks("", random.choice(live), Payload(inline=packed, size_bytes=len(packed)), count, bench.now)
    options = {name: random.choice(values) for name, values in OPTIONS.items() if random.random() < 0.12}
    if live and random.random() < 0.1:
        options["after"] = (Dependency(job=live[0]),)
    spec = JobSpec(kind="command", argv=("true",), count=random.choice([0, count, count]), open=True, **options)
    return c.SubmitJob("", spec, bench.now)


@pytest.mark.parametrize("seed", range(15))
@pytest.mark.one_python
def test_the_plan_is_the_dispatcher_s(bench: Bench, seed: int) -> None:
    random, first_tasks, assigned = Random(seed), FirstTasks(), 0
    for name in ("h1", "h2", "h3"):
        labels = {"disk": random.choice(["ssd", "hdd"])}
        bench.host(name, random.randint(2, 8), gpus=random.randint(0, 2), priority=random.randint(0, 1), labels=labels)
    for _ in range(20):
        command, offers, before = some_command(bench, random), offers_of(bench, random), digest_of(bench.state)
        early = first_tasks.plan(bench.state, offers, command, bench.term)
        assert digest_of(bench.state) == before
        bench.ok(command)

        assert early == plan(bench.state, offers, {}, command.at, bench.term, 1000)
        for assignment in early:
            assert bench.ok(assignment).refused == ()
            assigned += 1
            if random.random() < 0.6:
                bench.finish(*assignment.tasks, host=assignment.host)
        bench.cancel(*(job.id for job in bench.state.jobs.values() if job.queued))
    assert assigned


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.one_python
def test_single_tasks_go_where_the_dispatcher_would_put_them_while_hosts_change(bench: Bench, seed: int) -> None:
    random, first_tasks = Random(seed), FirstTasks()
    for name in ("h1", "h2", "h3"):
        bench.host(name, 4)
    offers = offers_of(bench, random)
    for _ in range(60):
        spec = JobSpec(kind="command", argv=("true",), cpus=random.choice([1, 1, 1, 0.5]))
        command = c.SubmitJob("", spec, bench.tick())
        early = first_tasks.plan(bench.state, offers, command, bench.term)
        bench.ok(command)
        assert early == plan(bench.state, offers, {}, command.at, bench.term, 1000)

        for assignment in early:
            bench.ok(assignment)
            if random.random() < 0.9:
                bench.finish(*assignment.tasks, host=assignment.host)
            if random.random() < 0.05:
                bench.lose(assignment.host)
        if random.random() < 0.1:
            offers = offers_of(bench, random)
        bench.cancel(*(job.id for job in bench.state.jobs.values() if job.queued))


def submitted(bench: Bench, request: str = "", **options: Any) -> list[c.AssignOutcome]:
    command = c.SubmitJob(request, JobSpec(kind="command", argv=("true",), **options), bench.now)
    early = FirstTasks().plan(bench.state, offers_of(bench, Random(1)), command, bench.term)
    bench.do(command)
    return [bench.ok(assignment) for assignment in early]


def test_nothing_overtakes_a_job_in_the_queue(bench: Bench) -> None:
    bench.host(slots=2)
    submitted(bench)

    assert submitted(bench, cpus=2) == []
    assert submitted(bench) == []


@pytest.mark.parametrize("second", [{"request": "once"}, {"retries": -5}, {"limits": {"licence": 1}}])
def test_a_repeated_refused_or_limited_submission_starts_nothing(bench: Bench, second: dict[str, Any]) -> None:
    host = bench.host(slots=4)
    submitted(bench, "once", limits={"licence": 1})

    assert [outcome.accepted for outcome in submitted(bench, **second)] == [()]
    assert list(host.attempts) == [(1, 0, 1)]
