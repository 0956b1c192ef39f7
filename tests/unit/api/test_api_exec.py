"""Exec sessions over HTTP: who can open one, what the leader relays, and how it ends. The test plays the host."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import aiohttp
import pytest

from depalma.master.leader import exec_sessions
from depalma.model.protocols import agents as protocol
from depalma.model.protocols import exec_sessions as exec_protocol
from depalma.model.protocols.agents import CloseExec, ExecEnded, ExecMessage, Hello, OpenExec
from depalma.model.protocols.exec_sessions import MAX_MESSAGE_BYTES, PER_HOST, PER_LEADER, WINDOW_BYTES, Exited

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

Wait = Callable[..., Any]


class Host:
    """The part of an agent that answers exec sessions."""

    def __init__(self, websocket: aiohttp.ClientWebSocketResponse) -> None:
        self.websocket = websocket
        self.frames: list[Any] = []

    async def listen(self) -> None:
        async for message in self.websocket:
            frame = protocol.decode_to_agent(message.data)
            if isinstance(frame, protocol.ToExecSession):
                self.frames.append(frame)

    async def say(self, *frames: Any) -> None:
        for frame in frames:
            await self.websocket.send_bytes(protocol.encode(frame))


@asynccontextmanager
async def connected(bench: Bench, name: str = "h1") -> AsyncIterator[Host]:
    headers = {"Authorization": f"Bearer {'a' * 40}", protocol.HOST_HEADER: name}
    async with bench.http.ws_connect(f"{bench.url}/v1/agent", headers=headers) as websocket:
        facts = bench.master.state.hosts[name].facts
        assert facts is not None
        hello = Hello(1, name, f"{name}-1", facts, 0, ((1, 0, 1),), ())
        await websocket.send_bytes(protocol.encode(hello))
        host = Host(websocket)
        assert isinstance(protocol.decode_to_agent((await websocket.receive()).data), protocol.Welcome)
        listening = asyncio.create_task(host.listen())
        yield host
        listening.cancel()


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
async def exec_session(bench: Bench, **wanted: Any) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0, "argv": ["ls"], **wanted})
    async with bench.http.ws_connect(bench.url + granted["path"], max_msg_size=0) as user:
        yield user


async def last_word(user: aiohttp.ClientWebSocketResponse) -> str:
    """Returns the error with which the session ends; nothing comes after it."""
    async with asyncio.timeout(30):
        over = exec_protocol.from_task((await user.receive()).data)
        assert isinstance(over, Exited), over
        assert over.exit_code is None
        assert (await user.receive()).type in (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED)
    return over.error


async def test_messages_are_relayed_both_ways_unread(bench: Bench, host: Host, wait_until: Wait) -> None:
    wanted = {"task": 1, "argv": ["sh", "-c", "ls"], "tty": True, "rows": 9, "columns": 10, "terminal": "vt100"}
    granted = await bench.post("/v1/jobs/1/exec", {**wanted, "by": "ann"}, headers={"Idempotency-Key": "k1"})
    assert granted.pop("stream") == "/v1/streams/1/k1?host=h1"
    assert granted == {"visit": "k1", "path": "/v1/exec/k1", "task": "1.1", "attempt": 1, "host": "h1"}
    async with bench.http.ws_connect(f"{bench.url}/v1/exec/k1") as user:
        (opened,) = await wait_until(lambda: host.frames)
        assert opened == OpenExec(1, 1, 1, 1, ("sh", "-c", "ls"), True, 9, 10, "vt100")
        await user.send_bytes(b"no message \xff")
        assert (await wait_until(lambda: host.frames[1:])) == [ExecMessage(1, b"no message \xff")]
        await host.say(
            ExecMessage(1, b"neither \0"), ExecMessage(7, b"of another"), ExecMessage(1, b"last"), ExecEnded(1)
        )
        assert (await user.receive()).data == b"neither \0"
        assert (await user.receive()).data == b"last"
        assert (await user.receive()).type is aiohttp.WSMsgType.CLOSE
    event = (await bench.get("/v1/events"))["events"][-1]
    assert (event["kind"], event["job"], event["task"], event["host"]) == ("task.visited", 1, 1, "h1")
    assert event["detail"] == {"attempt": 1, "by": "ann", "command": "sh -c ls", "tty": True}
    assert CloseExec(1) not in host.frames


async def test_a_key_opens_one_session(bench: Bench, host: Host) -> None:
    async with exec_session(bench) as user:
        with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
            await bench.http.ws_connect(bench.url + user._response.url.path)
        assert refusal.value.status == 404
    problem = await bench.get("/v1/exec/nobody", 400)
    assert "is a WebSocket" in problem["detail"]


async def test_a_key_expires(bench: Bench, host: Host) -> None:
    granted = await bench.post("/v1/jobs/1/exec", {"task": 0})
    late = asyncio.get_running_loop().time() + exec_sessions.COME_WITHIN_S + 1
    bench.master.sessions.exec_sessions.clock = lambda: late
    with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
        await bench.http.ws_connect(bench.url + granted["path"])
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


async def test_the_number_of_sessions_is_limited(bench: Bench, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(PER_HOST):
        await bench.post("/v1/jobs/1/exec", {"task": 0})
    problem = await bench.post("/v1/jobs/1/exec", {"task": 0}, 409)
    assert (problem["code"], problem["detail"]) == (
        "too_many", f"there are {PER_HOST} exec sessions on host h1 already, the most at once",
    )  # fmt: skip
    assert PER_HOST < PER_LEADER
    monkeypatch.setattr(exec_sessions, "PER_LEADER", PER_HOST)
    monkeypatch.setattr(exec_sessions, "PER_HOST", PER_HOST + 1)
    assert "in the cluster already" in (await bench.post("/v1/jobs/1/exec", {"task": 0}, 409))["detail"]
    bench.master.sessions.exec_sessions.clock = lambda: 1e9
    await bench.post("/v1/jobs/1/exec", {"task": 0})


async def test_the_host_learns_that_the_user_has_disconnected(bench: Bench, host: Host, wait_until: Wait) -> None:
    async with exec_session(bench):
        await wait_until(lambda: host.frames)
    assert (await wait_until(lambda: host.frames[1:])) == [CloseExec(1)]
    await host.say(ExecMessage(1, b"too late"), ExecEnded(1))


async def test_a_lost_host_ends_the_session_with_a_reason(bench: Bench, host: Host, wait_until: Wait) -> None:
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        await host.websocket.close()
        assert await last_word(user) == "the connection to host h1 is lost; what ran there is ended with it"


async def test_a_deposed_leader_ends_the_session_with_a_reason(bench: Bench, host: Host, wait_until: Wait) -> None:
    await bench.post("/v1/jobs/1/exec", {"task": 0}, headers={"Idempotency-Key": "k2"})
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        bench.master.sessions.close_all()
        assert await last_word(user) == "master m1 leads no more; what ran on host h1 is ended with it"
    assert bench.master.sessions.exec_sessions.take("k2") is None


async def test_a_host_that_exceeds_its_window_is_cut_off(bench: Bench, host: Host, wait_until: Wait) -> None:
    """If the user does not read, the leader buffers at most two windows beside the buffers of the connection."""
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        transport = user._conn.transport  # type: ignore[union-attr]
        transport.pause_reading()
        for _ in range(3000):
            await host.say(ExecMessage(1, b"x" * 32_768))
            if CloseExec(1) in host.frames:
                break
        await wait_until(lambda: CloseExec(1) in host.frames)
        (session,) = bench.master.sessions.exec_sessions._open.values()
        assert sum(map(len, session._queue)) <= 2 * WINDOW_BYTES + 1000
        transport.resume_reading()
        while (message := await user.receive()).data == b"x" * 32_768:
            pass
        over = exec_protocol.from_task(message.data)
        assert over == Exited(None, "more was on the way from host h1 than may be")


async def test_a_message_that_is_too_long_ends_the_session(bench: Bench, host: Host, wait_until: Wait) -> None:
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        await host.say(ExecMessage(1, b"x" * (MAX_MESSAGE_BYTES + 1)))
        assert "more was on the way" in await last_word(user)
    host.frames.clear()
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        await user.send_bytes(b"x" * (MAX_MESSAGE_BYTES + 1))
        await wait_until(lambda: host.frames[1:] == [CloseExec(2)])
    host.frames.clear()
    async with exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        await user.send_str("text")
        await wait_until(lambda: host.frames[1:] == [CloseExec(3)])


async def test_a_host_cannot_write_to_sessions_of_another(bench: Bench, host: Host, wait_until: Wait) -> None:
    bench.host_up("h2")
    async with connected(bench, "h2") as other, exec_session(bench) as user:
        await wait_until(lambda: host.frames)
        await other.say(ExecMessage(1, b"from h2"), ExecEnded(1))
        await other.websocket.close()
        await wait_until(lambda: list(bench.master.sessions.by_host) == ["h1"])
        await host.say(ExecMessage(1, b"from h1"))
        assert (await user.receive()).data == b"from h1"
