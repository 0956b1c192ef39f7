"""Exec sessions over HTTP: who can open one, what the leader relays, and how it ends. The test plays the host."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from depalma.master.api.app import API
from depalma.master.leader import exec_sessions
from depalma.master.leader.exec_sessions import PER_HOST, PER_LEADER
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import ConnectStream, Hello, OpenExec, OpenRelay, StreamClosed
from depalma.model.protocols.http_headers import PRODUCT
from depalma.model.protocols.streams import MAX_FRAME_BYTES

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

Wait = Callable[..., Any]


def credentials(host: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {'a' * 40}", protocol.HOST_HEADER: host}


class Host:
    """The part of an agent that connects new streams, and declines all others."""

    def __init__(self, bench: Bench, name: str, websocket: aiohttp.ClientWebSocketResponse) -> None:
        self.bench, self.headers, self.websocket = bench, credentials(name), websocket
        self.answers = True
        self.orders: list[ConnectStream] = []
        self.closed: list[StreamClosed] = []
        self.streams: list[aiohttp.ClientWebSocketResponse] = []

    async def listen(self) -> None:
        async for message in self.websocket:
            match frame := protocol.decode_to_agent(message.data):
                case ConnectStream():
                    self.orders.append(frame)
                    if self.answers:
                        await self.answer(frame)
                case StreamClosed():
                    self.closed.append(frame)

    async def answer(self, order: ConnectStream) -> None:
        url = f"{self.bench.url}/v1/agent/streams/{order.ticket}"
        if order.opens is None:
            (await self.bench.http.delete(url, headers=self.headers)).release()
        else:
            self.streams.append(await self.bench.http.ws_connect(url, headers=self.headers))


@asynccontextmanager
async def connected(bench: Bench, name: str = "h1") -> AsyncIterator[Host]:
    async with bench.http.ws_connect(f"{bench.url}/v1/agent", headers=credentials(name)) as websocket:
        facts = bench.master.state.hosts[name].facts
        assert facts is not None
        hello = Hello(1, name, f"{name}-1", facts, 0, ((1, 0, 1),), ())
        await websocket.send_bytes(protocol.encode(hello))
        host = Host(bench, name, websocket)
        assert isinstance(protocol.decode_to_agent((await websocket.receive()).data), protocol.Welcome)
        listening = asyncio.create_task(host.listen())
        yield host
        listening.cancel()
        for stream in host.streams:
            await stream.close()


@pytest.fixture
async def host(bench: Bench) -> AsyncIterator[Host]:
    """A host with the running tasks 1.0 and 1.1."""
    bench.host_up()
    bench.submit(count=3)
    bench.assign(1, 0, 1)
    bench.start(1, 0)
    bench.start(1, 1)
    async with connected(bench) as host:
        yield host


@asynccontextmanager
async def exec_session(bench: Bench, query: str = "") -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0, "argv": ["ls"]})
    async with bench.http.ws_connect(bench.url + granted["stream"] + query) as user:
        yield user


async def is_cut(end: aiohttp.ClientWebSocketResponse) -> bool:
    """Returns whether the connection ends before any further message."""
    return (await end.receive(30)).type is not aiohttp.WSMsgType.BINARY


async def test_messages_are_relayed_both_ways_unread(bench: Bench, host: Host, wait_until: Wait) -> None:
    wanted = {"task": 1, "argv": ["sh", "-c", "ls"], "tty": True, "rows": 9, "columns": 10, "terminal": "vt100"}
    granted = await bench.post("/v1/jobs/1/exec", {**wanted, "by": "ann"}, headers={"Idempotency-Key": "k1"})
    assert granted == {"visit": "k1", "task": "1.1", "attempt": 1, "host": "h1", "stream": "/v1/streams/1/k1?host=h1"}
    async with bench.http.ws_connect(bench.url + granted["stream"]) as user:
        (agent,) = await wait_until(lambda: host.streams)
        assert host.orders[0].opens == OpenExec(0, 1, 1, 1, ("sh", "-c", "ls"), True, 9, 10, "vt100")
        await user.send_bytes(b"no message \xff")
        assert (await agent.receive()).data == b"no message \xff"
        await agent.send_bytes(b"neither \0")
        await agent.close()
        assert (await user.receive()).data == b"neither \0"
        assert await is_cut(user)
    event = (await bench.get("/v1/events"))["events"][-1]
    assert (event["kind"], event["job"], event["task"], event["host"]) == ("task.visited", 1, 1, "h1")
    assert event["detail"] == {"attempt": 1, "by": "ann", "command": "sh -c ls", "tty": True}


async def test_a_key_opens_one_session(bench: Bench, host: Host) -> None:
    async with exec_session(bench) as user:
        with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
            await bench.http.ws_connect(bench.url + user._response.url.path_qs)
        assert refusal.value.status == 404
    assert [order.opens is None for order in host.orders] == [False, True]
    problem = await bench.get("/v1/streams/1/nobody?host=h1", 400)
    assert "is a WebSocket" in problem["detail"]


async def test_a_key_expires(bench: Bench, host: Host) -> None:
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0})
    late = asyncio.get_running_loop().time() + exec_sessions.COME_WITHIN_S + 1
    bench.master.sessions.exec_sessions.clock = lambda: late
    with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
        await bench.http.ws_connect(bench.url + granted["stream"])
    assert refusal.value.status == 404


@pytest.mark.parametrize(
    ("path", "body", "status", "code", "said"),
    [
        ("9", {}, 404, "unknown_job", "there is no job 9"),
        ("1", {"task": 7}, 404, "unknown_task", "job 1 has no task 7; it has 0 to 2"),
        ("1", {"task": 2}, 409, "not_running", "task 1.2 is queued"),
        ("1", {}, 409, "which_task", "2 tasks of job 1 run: name one of 1.0, 1.1"),
        ("1", {"task": 0, "argv": ["", "x"]}, 400, "bad_field", "argv: "),
        ("1", {"task": 0, "argv": ["x" * 70_000]}, 400, "bad_field", "argv: "),
        ("1", {"task": 0, "argv": "ls"}, 400, "bad_field", "argv: expected `array`"),
        ("1", {"task": 0, "rows": 0}, 400, "bad_field", "rows: 0 given; allowed: a whole number, 1 to 10000"),
        ("1", {"task": 0, "columns": 10_001}, 400, "bad_field", "columns: 10001 given"),
        ("1", {"task": 0, "terminal": "x\0"}, 400, "bad_field", "terminal: "),
        ("1", {"task": 0, "by": "x" * 201}, 400, "bad_field", "by: "),
        ("1", {"task": 0, "user": "x"}, 400, "bad_field", "unknown field `user`"),
    ],
)
async def test_refusals(
    bench: Bench, host: Host, path: str, body: dict[str, Any], status: int, code: str, said: str
) -> None:
    problem = await bench.post(f"/v1/jobs/{path}/exec", body, status)
    assert problem["code"] == code
    assert said in problem["detail"]
    assert all(event["kind"] != "task.visited" for event in (await bench.get("/v1/events"))["events"])


async def test_a_key_that_cannot_be_part_of_a_path_is_refused(bench: Bench, host: Host) -> None:
    problem = await bench.post("/v1/jobs/1/exec", {"task": 0}, 400, headers={"Idempotency-Key": "a/b"})
    assert problem["detail"].startswith("Idempotency-Key: 'a/b' given; allowed: letters and digits")


async def test_a_host_that_is_disconnected_is_named(bench: Bench, host: Host, wait_until: Wait) -> None:
    await host.websocket.close()
    await wait_until(lambda: not bench.master.sessions.by_host)
    assert (await bench.post("/v1/jobs/1/exec", {"task": 0}, 409))["code"] == "host_away"


async def test_the_number_of_waiting_keys_is_limited(bench: Bench, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(PER_HOST):
        await bench.post("/v1/jobs/1/exec", {"task": 0})
    problem = await bench.post("/v1/jobs/1/exec", {"task": 0}, 409)
    assert (problem["code"], problem["detail"]) == (
        "too_many", f"{PER_HOST} sessions on host h1 wait for their users to connect",
    )  # fmt: skip
    assert PER_HOST < PER_LEADER
    monkeypatch.setattr(exec_sessions, "PER_LEADER", PER_HOST)
    monkeypatch.setattr(exec_sessions, "PER_HOST", PER_HOST + 1)
    assert "in the cluster wait" in (await bench.post("/v1/jobs/1/exec", {"task": 0}, 409))["detail"]
    bench.master.sessions.exec_sessions.clock = lambda: 1e9
    await bench.post("/v1/jobs/1/exec", {"task": 0})


async def test_a_client_of_the_previous_release_is_told_what_to_install(bench: Bench, host: Host) -> None:
    headers = {"User-Agent": f"{PRODUCT}0.7.0"}
    async with bench.http.post(f"{bench.url}/v1/jobs/1/exec", json={"task": 0}, headers=headers) as answer:
        assert "to enter a task, install Depalma" in (await answer.json())["detail"]


async def test_the_host_learns_that_the_user_has_disconnected(bench: Bench, host: Host, wait_until: Wait) -> None:
    async with exec_session(bench, "&direct=1"):
        (agent,) = await wait_until(lambda: host.streams)
    assert await is_cut(agent)
    (closed,) = await wait_until(lambda: host.closed)
    assert (closed.ticket, closed.is_revoked) == (host.orders[0].ticket, False)


async def test_a_program_opens_its_stream_without_the_log(bench: Bench, host: Host, wait_until: Wait) -> None:
    version = bench.master.state.version
    async with bench.http.ws_connect(f"{bench.url}/v1/pilots/p/streams/k?host=h1&direct=0") as user:
        (agent,) = await wait_until(lambda: host.streams)
        await agent.send_bytes(b"hello")
        assert (await user.receive()).data == b"hello"
    (closed,) = await wait_until(lambda: host.closed)
    assert (host.orders[0].opens, closed.ticket) == (OpenRelay(("",), "p", False), host.orders[0].ticket)
    assert bench.master.state.version == version


async def test_the_streams_of_a_disconnected_host_are_cut(bench: Bench, host: Host) -> None:
    async with exec_session(bench) as user:
        await host.websocket.close()
        assert await is_cut(user)


async def test_a_deposed_leader_cuts_streams_and_forgets_keys(bench: Bench, host: Host) -> None:
    await bench.post("/v1/jobs/1/exec", {"task": 0}, headers={"Idempotency-Key": "k2"})
    async with exec_session(bench) as user:
        bench.master.sessions.close_all()
        assert await is_cut(user)
    assert bench.master.sessions.exec_sessions.with_request(ConnectStream("t", 1, "k2", 1), "h1").opens is None


async def test_a_message_that_is_too_long_cuts_the_connection(bench: Bench, host: Host, wait_until: Wait) -> None:
    async with exec_session(bench) as user:
        (agent,) = await wait_until(lambda: host.streams)
        await user.send_bytes(b"x" * (MAX_FRAME_BYTES + 2))
        assert await is_cut(agent)


async def test_a_key_opens_nothing_on_another_host(bench: Bench, host: Host) -> None:
    bench.host_up("h2")
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0})
    async with connected(bench, "h2"):
        with pytest.raises(aiohttp.WSServerHandshakeError, match=r"^404"):
            await bench.http.ws_connect(bench.url + granted["stream"].replace("h1", "h2"))


async def test_a_host_cannot_take_the_stream_of_another(bench: Bench, host: Host, wait_until: Wait) -> None:
    bench.host_up("h2")
    host.answers = False
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0})
    user = asyncio.ensure_future(bench.http.ws_connect(bench.url + granted["stream"]))
    (order,) = await wait_until(lambda: host.orders)
    of_h2 = {**credentials("h2"), "Authorization": f"Bearer {bench.app[API].authentication.token_of('h2')}"}
    with pytest.raises(aiohttp.WSServerHandshakeError, match=r"^403"):
        await bench.http.ws_connect(f"{bench.url}/v1/agent/streams/{order.ticket}", headers=of_h2)
    await host.answer(order)
    async with await user as connection:
        await host.streams[0].send_bytes(b"from h1")
        assert (await connection.receive()).data == b"from h1"
