"""A leader that works is waited for, and drops the reads of clients that have gone."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from depalma import AsyncClient
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints, Request, Response
from depalma.errors import DepalmaError, NoLeader, Rejected
from depalma.master.api.app import API_ROUTES, make_api
from depalma.master.api.context import Api
from depalma.master.api.long_responses import live_response
from depalma.master.api.open_requests import OpenRequests
from depalma.master.api.previews import PREVIEW_QUERY
from depalma.master.api.problems import Problem
from depalma.master.api.route import Mode, Permission, Route
from tests.unit.api.conftest import SECRETS, Bench

LARGE = b"\n\n" + os.urandom(600_000)
#: So many heartbeats take longer than the first attempt and the deadline of these clients.
MANY = 8
DEADLINE_S = 1.0


class Work:
    """Routes that answer when the test lets them."""

    def __init__(self) -> None:
        self.may_end = asyncio.Event()
        self.log: list[str] = []
        self.heartbeats = 0
        self.url = ""

    async def handle(self, api: Api, request: web.Request) -> web.StreamResponse:
        self.log.append("begun")
        try:
            await self.may_end.wait()
        except asyncio.CancelledError:
            self.log.append("dropped")
            raise
        self.log.append("done")
        if request.match_info["what"] == "refusal":
            raise Problem("unknown_job", "there is no such job")
        if request.match_info["what"] == "stream":
            response = live_response("application/octet-stream")
            await response.prepare(request)
            await response.write(LARGE)
            return response
        return web.Response(body=LARGE, status=201)

    @contextlib.asynccontextmanager
    async def asked(self, method: str, path: str) -> AsyncIterator[asyncio.StreamReader]:
        """Sends a request, and hangs up at the end of the block."""
        reader, writer = await asyncio.open_connection(*self.url.removeprefix("http://").split(":"))
        headers = f"Host: m1\r\nAuthorization: Bearer {SECRETS.token}\r\nDepalma-Heartbeat: 0"
        writer.write(f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
        with contextlib.closing(writer):
            yield reader

    async def call(self, client: str, request: Request) -> Response:
        if client == "asyncio":
            async with AsyncClient([self.url], token=SECRETS.token, deadline_s=DEADLINE_S) as made:
                return await made._call(request)
        with contextlib.closing(ConnectionPool(Endpoints([self.url]), SECRETS.token, deadline_s=DEADLINE_S)) as pool:
            return await asyncio.to_thread(pool.call, request)


@pytest.fixture
async def work(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Work]:
    made, beat = Work(), OpenRequests._beat

    def counted(*arguments: Any) -> None:
        made.heartbeats += 1
        beat(*arguments)

    monkeypatch.setattr(OpenRequests, "_beat", counted)
    routes = (
        Route("GET", "/{what}", Permission.SUBMIT, made.handle, Mode.READ, ""),
        Route("POST", "/{what}", Permission.SUBMIT, made.handle, Mode.WRITE, "", query=PREVIEW_QUERY),
    )
    runner = web.AppRunner(make_api(bench.master, routes), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    made.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    yield made
    await runner.cleanup()


@pytest.mark.parametrize("client", ["threads", "asyncio"])
async def test_a_working_leader_is_waited_for_and_asked_once(work: Work, client: str, wait_until: Any) -> None:
    requests = Request("POST", "/value"), Request("GET", "/stream"), Request("GET", "/refusal")
    calls = asyncio.gather(*(work.call(client, request) for request in requests), return_exceptions=True)
    await wait_until(lambda: work.heartbeats >= 3 * MANY or calls.done())
    work.may_end.set()
    value, stream, refusal = await calls
    assert isinstance(value, Response), value
    assert isinstance(stream, Response), stream
    assert (value.status, value.master, value.is_proxied, value.body, stream.body) == (201, "m1", False, LARGE, LARGE)
    assert isinstance(refusal, Rejected), refusal
    assert work.log == 3 * ["begun"] + 3 * ["done"]


@pytest.mark.parametrize("client", ["threads", "asyncio"])
async def test_a_leader_that_no_majority_confirms_is_left(
    work: Work, bench: Bench, client: str, wait_until: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = asyncio.create_task(work.call(client, Request("GET", "/value")))
    await wait_until(lambda: work.heartbeats)
    monkeypatch.setattr(bench.master, "confirm_leadership", asyncio.Event().wait)
    before = work.heartbeats
    with pytest.raises(NoLeader, match="no answer in time"):
        await call
    assert work.heartbeats == before
    await wait_until(lambda: work.log.count("dropped") == work.log.count("begun"))


async def test_closing_a_client_ends_its_wait(work: Work, wait_until: Any) -> None:
    pool = ConnectionPool(Endpoints([work.url]), SECRETS.token, deadline_s=30.0)
    call = asyncio.create_task(asyncio.to_thread(pool.call, Request("GET", "/value")))
    await wait_until(lambda: work.heartbeats)
    pool.close()
    with pytest.raises(DepalmaError, match="closed"):
        await call


async def test_reads_and_dry_runs_are_dropped_when_their_client_goes_but_writes_are_done(
    work: Work, wait_until: Any
) -> None:
    async with work.asked("POST", "/value"), work.asked("POST", "/value?dry_run=1"), work.asked("GET", "/value"):
        await wait_until(lambda: len(work.log) == 3)
    await wait_until(lambda: work.log.count("dropped") == 2)
    work.may_end.set()
    await wait_until(lambda: len(work.log) == 6)
    assert work.log[-1] == "done"


def test_the_trials_of_jobs_are_reads() -> None:
    assert [route.mode for route in API_ROUTES if "trial" in route.path] == 3 * [Mode.READ]


async def test_only_who_asks_gets_heartbeats_and_none_during_a_long_poll(
    work: Work, bench: Bench, wait_until: Any
) -> None:
    async def status(headers: dict[str, str]) -> int:
        async with bench.http.get(f"{work.url}/value", headers=headers) as response:
            return response.status

    statuses = asyncio.gather(*map(status, ({}, {"Depalma-Heartbeat": "60"}, {"Depalma-Heartbeat": "soon"})))
    await wait_until(lambda: len(work.log) == 3)
    async with work.asked("GET", "/value") as reader:
        assert await reader.readline() == b"HTTP/1.1 202 Accepted\r\n"
        work.may_end.set()
        assert (await reader.read()).endswith(LARGE)
    assert await statuses == [201, 201, 201]
