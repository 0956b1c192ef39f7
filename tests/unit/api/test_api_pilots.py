"""`POST /v1/pilots`: what a program whose calls skip the log learns, and when."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from depalma import items
from depalma.master.blobs.host_links import HostLink
from depalma.master.state.commands import AddTasks, CloseJob, HostLost
from depalma.model import Payload
from depalma.model.attempts.pilots import CallCounts
from depalma.model.protocols.blobs import AdmitProgram, Call, Holdings, Peer, Reply
from tests.unit.api.conftest import Bench, wait_until


@pytest.fixture(autouse=True)
def endless_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """An answer that comes was caused by news, and not by the clock."""
    monkeypatch.setattr("depalma.master.api.routes.pilots.WAIT_S", 20.0)


def host(bench: Bench, name: str, *, answers: bool = True) -> list[AdmitProgram]:
    """Adds a host with a link for blobs, and returns the list of the admissions that it gets."""
    admitted: list[AdmitProgram] = []

    async def send(call: Call) -> None:
        if isinstance(call.order, AdmitProgram):
            admitted.append(call.order)
        if answers:
            link.answer(call.number, Reply(call.number, peer=Peer(name, f"https://{name}", "PEM")))

    bench.host_up(name)
    link = HostLink(name, send, lambda: None)
    bench.master.blobs.hosts.receive(link, Holdings({}, 0, 0))
    return admitted


def pilots(bench: Bench, count: int = 2, of: str = "p.1", **spec: Any) -> int:
    job = bench.submit(kind="function", argv=(), function="m:f", open=True, count=0, pilots_of=of, **spec)
    bench.master.apply(AddTasks("", job, Payload(items.pack([b""] * count)), count, time.time()))
    return job


async def waiting(bench: Bench, **wanted: Any) -> asyncio.Task[Any]:
    """Returns a poll that the leader has begun to hold."""
    body = {"program": "p", "slots": bench.master.programs.slots, **wanted}
    poll = asyncio.create_task(bench.post("/v1/pilots", body))
    await wait_until(lambda: bench.master.programs.heard("", "p").polls)
    return poll


async def test_a_host_is_introduced_when_it_gets_a_pilot_and_a_silent_one_delays_nothing(bench: Bench) -> None:
    host(bench, "h1", answers=False)
    admitted, unrelated = host(bench, "h2"), host(bench, "h3")
    job, other = pilots(bench), pilots(bench, of="q.1")
    bench.assign(job, 0, host="h1")
    bench.assign(other, 0, host="h3")
    poll = await waiting(bench)
    bench.assign(job, 1, host="h2")
    (introduction,) = (await poll)["hosts"]
    assert introduction == {"name": "h2", "url": "https://h2", "certificate": "PEM", "ticket": admitted[0].ticket}
    assert admitted == [AdmitProgram("", "p", 6 * bench.master.config.settings.lease_s, admitted[0].ticket)]
    assert not unrelated


async def test_a_program_without_a_job_is_answered_at_once_and_stays_admitted(bench: Bench) -> None:
    admitted = host(bench, "h1")
    for _ in range(3):
        answer = await bench.post("/v1/pilots", {"program": "p", "known": ["h1", "unknown"], "slots": 4})
        assert answer == {"hosts": [], "moved": [], "slots": 4}
    assert [order.ticket for order in admitted] == [""]


async def test_only_pilots_that_the_log_has_queued_again_have_moved(bench: Bench) -> None:
    host(bench, "h1")
    job, other = pilots(bench, 3), pilots(bench, of="q.1")
    bench.assign(job, 0, 1, 2)
    bench.assign(other, 0)
    doubted = [[job, 0, 1], [job, 1, 1], [job, 2, 1], [job, 2, 2], [job, 7, 1], [other, 0, 1], [99, 0, 1]]
    poll = await waiting(bench, known=["h1"], doubted=doubted)
    bench.finish(job, 0)
    bench.finish(other, 0, outcome="moved", started_at=1.0)
    bench.finish(job, 2, outcome="moved", started_at=1.0)
    assert (await poll)["moved"] == [[job, 2, 1]]
    poll = await waiting(bench, known=["h1"], doubted=[[job, 1, 1]])
    bench.master.apply(HostLost("h1", "h1-1", "silent", time.time()))
    assert await poll == {"hosts": [], "moved": [[job, 1, 1]], "slots": 0}


async def test_a_poll_ends_with_other_slots_and_with_the_last_open_job(bench: Bench) -> None:
    job = pilots(bench)
    poll = await waiting(bench)
    host(bench, "h1")
    assert (await poll)["slots"] == 4
    poll = await waiting(bench)
    bench.master.apply(CloseJob("", job, time.time()))
    assert await poll == {"hosts": [], "moved": [], "slots": 4}


async def test_the_jobs_of_a_program_are_closed_after_a_lease_without_a_poll(bench: Bench) -> None:
    master, now_s = bench.master, time.monotonic()
    job, polled = pilots(bench, of="q.1"), pilots(bench)
    poll = await waiting(bench)
    assert not master.programs.close_abandoned()
    master.clock = lambda: now_s + 60 + master.config.settings.lease_s
    assert [command.job for command in master.programs.close_abandoned()] == [job]
    master.apply(CloseJob("", polled, time.time()))
    await poll


async def test_a_job_of_pilots_shows_its_calls_and_offers_no_way_to_repeat_them(bench: Bench) -> None:
    host(bench, "h1")
    job = pilots(bench)
    bench.assign(job, 0, 1)
    bench.finish(job, 0, calls=CallCounts(7, 1, ("KeyError: 1",)))
    bench.finish(job, 1, outcome="failed", signal=9, error="killed", error_code="memory_limit")
    bench.master.apply(CloseJob("", job, time.time()))
    view = await bench.get(f"/v1/jobs/{job}")
    assert view["calls"] == {
        "succeeded": 7,
        "failed": 1,
        "last_failures": ["KeyError: 1"],
        "cancelled": 0,
        "is_final": False,
    }
    assert not {"retry", "again", "again_task"} & set(view["actions"])
    assert [one["command"] for one in view["advice"]] == [f"depalmactl logs {job}.1"]
    for method, path, body in (
        ("GET", f"tasks/{job}.0/call", None),
        ("POST", f"jobs/{job}/like", {}),
        ("POST", "jobs/retry", {"jobs": [job]}),
    ):
        async with bench.http.request(method, f"{bench.url}/v1/{path}", json=body) as answer:
            assert "only its program knows its calls" in await answer.text()


async def test_a_token_has_only_its_own_programs_and_others_read_no_failures(bench: Bench) -> None:
    admitted, tokens = host(bench, "h1"), {}
    for name in ("ann", "bob"):
        await bench.post("/v1/users", {"name": name, "role": "user"}, 201)
        made = await bench.post(f"/v1/users/{name}/tokens", {}, 201)
        tokens[name] = {"Authorization": f"Bearer {made['token']}"}
    spec = {"kind": "function", "function": "m:f", "open": True, "count": 2, "pilots_of": "p.1"}
    job = (await bench.post("/v1/jobs", spec, 201, headers=tokens["ann"]))["id"]
    bench.assign(job, 0, 1)
    bench.finish(job, 1, outcome="moved", started_at=1.0, calls=CallCounts(0, 1, ("KeyError: 'secret'",)))
    wanted = {"program": "p", "doubted": [[job, 1, 1]], "slots": 4}
    for other in (tokens["bob"], {}):
        assert await bench.post("/v1/pilots", wanted, headers=other) == {"hosts": [], "moved": [], "slots": 4}
    assert not admitted
    answer = await bench.post("/v1/pilots", {"program": "p", "slots": 4}, headers=tokens["ann"])
    assert [(order.user, order.ticket) for order in admitted] == [("ann", answer["hosts"][0]["ticket"])]
    bench.finish(job, 0)
    word = {"failed": 1, "last_failures": ["KeyError: 'secret'"], "is_final": True}
    await bench.post(f"/v1/jobs/{job}/close", word, headers=tokens["ann"])
    assert "secret" in (await bench.get(f"/v1/jobs/{job}", headers=tokens["ann"]))["reason"]
    assert "secret" not in str(await bench.get(f"/v1/jobs/{job}", headers=tokens["bob"]))
