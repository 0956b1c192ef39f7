"""Bodies in memory share one budget, which neither stalled senders nor a single user can keep from others."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING

import pytest

from depalma import Client
from depalma.common.config import MasterConfig
from depalma.master.api import body_budget
from depalma.master.api.app import API
from tests.support.one_master import eventually
from tests.unit.api.test_api_arriving_bytes import manifest_of
from tests.unit.api.test_api_users import JOB, Lab, lab

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

__all__ = ["lab"]

SIZE = 200_000
LARGE_JOB = JOB | {"env": {"A": "x" * 100_000}, "argv": ["echo", "y" * 100_000]}
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Stall = Callable[..., Awaitable[Connection]]


@pytest.fixture
def others() -> tuple[MasterConfig, ...]:
    """A master for this one to follow. No request gets as far as being forwarded."""
    return (MasterConfig(id="m2", host="127.0.0.1", port=1, dir="unused"),)


@pytest.fixture
async def stall(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Stall]:
    """Sends all but the end of a body. One user has room for two of these."""
    monkeypatch.setattr(body_budget, "BUDGET_BYTES", 4 * SIZE)
    monkeypatch.setattr(body_budget, "STALL_S", 3600.0)
    monkeypatch.setattr(body_budget, "WAIT_S", 0.05)
    writers = []

    async def begin(who: str, request: str = "POST /v1/jobs", *, has_length: bool = True) -> Connection:
        reader, writer = await asyncio.open_connection("127.0.0.1", int(lab.bench.url.rpartition(":")[2]))
        writers.append(writer)
        length = f"Content-Length: {SIZE}\r\n\r\n" if has_length else f"Transfer-Encoding: chunked\r\n\r\n{SIZE:x}\r\n"
        writer.write(f"{request} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {lab.tokens[who]}\r\n{length}".encode())
        writer.write(b" " * (SIZE - 10))
        return reader, writer

    yield begin
    for writer in writers:
        writer.transport.abort()
    await uses(lab.bench, 0)


async def uses(bench: Bench, size_bytes: int) -> None:
    await eventually(lambda: bench.app[API].bodies.used_bytes == size_bytes)


async def status_of(connection: Connection) -> int:
    return int((await asyncio.wait_for(connection[0].readline(), 30)).split()[1])


@pytest.mark.parametrize("kind", ["job", "chunks", "manifest", "no length", "forwarded"])
async def test_a_body_beyond_the_budget_is_refused(lab: Lab, stall: Stall, kind: str) -> None:
    blob = f"PUT /v1/blobs/{manifest_of(b'x').digest}"
    request = {"chunks": f"{blob}/chunks?numbers=0", "manifest": f"{blob}/manifest"}.get(kind, "POST /v1/jobs")
    if kind == "forwarded":
        lab.bench.master.stop_leading("m2")
    for _ in range(2):
        await stall("ann", request)
    await uses(lab.bench, 2 * SIZE)
    assert await status_of(await stall("ann", request, has_length=kind != "no length")) == 503
    assert lab.bench.app[API].bodies.used_bytes == 2 * SIZE


async def test_one_user_leaves_room_for_others_and_small_bodies_need_none(lab: Lab, stall: Stall) -> None:
    for _ in range(5):
        await stall("ann")
    await uses(lab.bench, 2 * SIZE)
    assert (await lab("ann", "POST /v1/jobs", LARGE_JOB, 503))["code"] == "busy"
    await lab("bob", "POST /v1/jobs", LARGE_JOB, 201)
    await stall("bob")
    await stall("ada")
    await uses(lab.bench, 4 * SIZE)
    await lab("shared", "POST /v1/jobs", LARGE_JOB, 503)
    await lab("ann", "POST /v1/jobs", JOB, 201)


async def test_a_client_waits_until_stalled_bodies_have_lost_their_room(
    lab: Lab, stall: Stall, monkeypatch: pytest.MonkeyPatch
) -> None:
    def submit() -> int:
        with Client(lab.bench.url, token=lab.tokens["ann"]) as client:
            return client.post("/v1/jobs", LARGE_JOB)["id"]

    stalled = [await stall("ann") for _ in range(2)]
    await uses(lab.bench, 2 * SIZE)
    submitting = asyncio.create_task(asyncio.to_thread(submit))
    await eventually(lambda: lab.bench.app[API].requests.get(503, 0) >= 2)
    stalled[0][1].write(b" ")  # A trickle is no progress.
    monkeypatch.setattr(body_budget, "STALL_S", 0.0)
    assert await submitting == 2
    assert [await status_of(connection) for connection in stalled] == [503, 503]


async def test_a_waiting_request_gets_the_room_that_another_frees(
    lab: Lab, stall: Stall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(body_budget, "WAIT_S", 3600.0)
    first, _ = [await stall("ann") for _ in range(2)]
    await uses(lab.bench, 2 * SIZE)
    waiting = await stall("ann")
    for connection in (waiting, first):
        connection[1].write(b"        {}")
        await lab("ann", "GET /v1/jobs")
    assert [await status_of(first), await status_of(waiting)] == [400, 400]


async def test_an_endless_answer_keeps_no_room(lab: Lab) -> None:
    body = b'{"session": "a", "cursors": {"1": 0}, "follow": true}'.ljust(SIZE)
    async with lab.bench.http.post(f"{lab.bench.url}/v1/results", data=body) as stream:
        assert (stream.status, lab.bench.app[API].bodies.used_bytes) == (200, 0)


async def test_refused_and_broken_bodies_are_freed_without_the_garbage_collector(lab: Lab, stall: Stall) -> None:
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(20):
            await lab.bench.call("POST", "/v1/jobs", 400, data=b"{}".ljust(SIZE))
            _, writer = await stall("ann")
            await uses(lab.bench, SIZE)
            writer.close()
            await uses(lab.bench, 0)
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/depalma/master/api/*")])
    finally:
        tracemalloc.stop()
        gc.enable()
    assert sum(trace.size for trace in snapshot.traces) < 5 * SIZE
