"""What a real master does while it is in the middle of a command."""

from __future__ import annotations

import asyncio
import io
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import msgspec
import pytest

from depalma.master.daemon import Disposal, Master
from depalma.master.leader.dry_run import trial_in_steps
from depalma.master.state import commands as c
from depalma.master.state.invariants import check_invariants
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import MAX_TASKS, Load
from depalma.model.protocols.agents import Heartbeat, HeartbeatAnswer, Welcome
from tests.support.large_commands import AT, graph, spec
from tests.support.one_master import agent, eventually, running_master

GRAPH = {"jobs": [spec()] * 10}


@dataclass
class Slow:
    """A master whose commands get no further than the fifth job, until the test lets them."""

    master: Master
    http: aiohttp.ClientSession
    go_on: asyncio.Event

    async def call(self, method: str, path: str, body: object = None, key: str = "key"):
        data = None if body is None else io.BytesIO(msgspec.json.encode(body))
        async with self.http.request(method, path, data=data, headers={"Idempotency-Key": key}) as answer:
            return await answer.json(content_type=None)

    async def half_applied(self) -> None:
        await eventually(lambda: len(self.master.state.jobs) == 5)


@pytest.fixture
async def slow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Slow]:
    go_on, apply_in_steps = asyncio.Event(), ClusterStateMachine.apply_in_steps

    def slowly(machine, data, index):
        steps = apply_in_steps(machine, data, index)
        while True:
            try:
                yield next(steps)
            except StopIteration as end:
                return end.value
            while len(machine.state.jobs) == 5 and not go_on.is_set():
                yield

    monkeypatch.setattr(ClusterStateMachine, "apply_in_steps", slowly)
    async with running_master(tmp_path) as master:
        headers = {"Authorization": f"Bearer {master.secrets.token}"}
        async with aiohttp.ClientSession(master.config.url(master.config.masters[0]), headers=headers) as http:
            yield Slow(master, http, go_on)


async def test_leases_are_renewed_while_readers_snapshots_and_timeouts_wait(slow: Slow) -> None:
    async with agent(slow.master) as host:
        await host.next(Welcome)
        replica = slow.master.replica
        submitted = asyncio.create_task(replica.propose(c.encode(graph(GRAPH["jobs"]))))
        await slow.half_applied()
        reads = [
            asyncio.create_task(slow.call("GET", f"/v1/jobs?consistency={how}")) for how in ("stale", "linearizable")
        ]
        snapshot = asyncio.create_task(replica.snapshot())
        impatient = asyncio.create_task(replica.propose(c.encode(c.HoldJobs("", (10,), AT)), timeout_s=0.001))

        for sequence in range(5):
            await host.say(Heartbeat(sequence, 0.0, Load(), 1))
            assert (await host.next(HeartbeatAnswer)).sequence == sequence
        assert not any(each.done() for each in (submitted, snapshot, impatient, *reads))
        slow.go_on.set()

        assert (await submitted).value == tuple(range(1, 11))
        assert (await impatient).value == (10,)
        assert [len((await read)["jobs"]) for read in reads] == [10, 10]
        await snapshot
        assert replica.newest_snapshot[0] >= (await submitted).version


async def test_a_repeated_graph_goes_into_the_log_once(slow: Slow, monkeypatch: pytest.MonkeyPatch) -> None:
    proposed, execute = [], slow.master.execute

    async def counting(command, origin=None):
        proposed.append(type(command))
        return await execute(command, origin)

    monkeypatch.setattr(slow.master, "execute", counting)
    attempts = [asyncio.create_task(slow.call("POST", "/v1/graphs", GRAPH)) for _ in range(3)]
    await slow.half_applied()
    attempts.append(asyncio.create_task(slow.call("POST", "/v1/graphs", GRAPH)))
    slow.go_on.set()

    answers = [*await asyncio.gather(*attempts), await slow.call("POST", "/v1/graphs", GRAPH)]

    assert [answer["ids"] for answer in answers] == [list(range(1, 11))] * 5
    assert proposed.count(c.SubmitGraph) == 1


async def test_what_no_master_could_hold_or_check_in_time_is_refused_by_name(slow: Slow) -> None:
    for path, body, said in (
        ("/v1/graphs", {"jobs": [spec(count=MAX_TASKS)] * 11}, "up to 100000000 in one graph"),
        ("/v1/jobs/hold", {"jobs": [1] * 400_000}, "more than 300000 entries"),
        ("/v1/jobs", spec(tags=("ü",) * 20_000), "tags: 20000 entries given"),
        ("/v1/schedules", {"name": "a", "cron": "1-0 " * 10_000, "job": spec()}, "cron: 40000 characters given"),
    ):
        assert said in (await slow.call("POST", path, body))["detail"]
    assert (await slow.call("POST", "/v1/jobs", spec(env={"LONG": "x" * 130_000})))["id"] == 1


async def test_a_long_dry_run_is_seen_by_nobody_and_leaves_nothing_when_cancelled(slow: Slow) -> None:
    master = slow.master

    def endless_dry_run():
        with closing(trial_in_steps(master.state, {}, {}, spec(name="tried"), AT)) as steps:
            while not master.state.jobs:
                next(steps)
            while True:
                yield

    async with agent(master) as host:
        await host.next(Welcome)
        dry_run = asyncio.create_task(master.compute(endless_dry_run()))
        await eventually(lambda: master.state.is_in_use)
        submitted = asyncio.create_task(master.execute(graph([spec(name="real")])))
        read = asyncio.create_task(slow.call("GET", "/v1/jobs?consistency=stale&name=tried"))
        snapshot = asyncio.create_task(master.replica.snapshot())

        for sequence in range(5):
            await host.say(Heartbeat(sequence, 0.0, Load(), 1))
            await host.next(HeartbeatAnswer)
        assert master.replica.commit_index > master.replica.applied_index
        assert not any(each.done() for each in (submitted, read, snapshot))
        dry_run.cancel()

        assert (await submitted).value == (1,)
        assert (await read)["jobs"] == []
        await snapshot
        check_invariants(master.state)


async def test_outcomes_of_a_forgotten_job_are_freed_gradually_once_nobody_reads_it() -> None:
    job = Job(1, spec(count=5_000), 0, AT)
    for position in range(job.total):
        job.cancel_waiting([position], AT, f"reason {position}")
    outcomes = job.done.table

    Disposal().take([job])
    for _ in range(20):
        await asyncio.sleep(0)
    assert len(outcomes) == 5_000
    del job

    assert outcomes
    await eventually(lambda: not outcomes)
