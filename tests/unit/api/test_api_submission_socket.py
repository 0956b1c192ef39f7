"""The socket for submissions, with the real client at its other end: it does what a POST does, or leaves it to one."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import aiohttp
import msgspec
import pytest

from depalma.api.app import API
from depalma.client import api_call, calls, specs
from depalma.client.http.connections import ConnectionPool, HttpConnection
from depalma.client.http.transport import Endpoints
from depalma.client.submission_socket import SubmissionSocket
from depalma.consensus import OutcomeUnknown
from depalma.errors import Rejected
from depalma.model.wire import Submission
from tests.unit.api.test_api_users import Lab, lab  # noqa: F401

if TYPE_CHECKING:
    from conftest import Bench  # type: ignore[import-not-found]

SPEC = msgspec.Raw(msgspec.msgpack.encode({"kind": "command", "argv": ["true"]}))


class Submitter:
    def __init__(self, bench: Bench, token: str) -> None:
        self.bench = bench
        self.pool = ConnectionPool(Endpoints([bench.url]), token, deadline_s=30)
        self.socket = SubmissionSocket(self.pool)

    async def run(self, call: Any) -> Any:
        return await asyncio.to_thread(api_call.run, call, self.socket.call)

    async def submit(self, *argv: str, **options: Any) -> int:
        return (await self.run(calls.submit(specs.command_job(argv or ["true"], options=options)))).id

    @property
    def posts(self) -> int:
        """How many jobs, users and the like were made by HTTP."""
        return self.bench.app[API].requests.get(201, 0)


@pytest.fixture
def connect(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """`await connect(token)`: a client that has submitted two jobs, and so has a socket."""
    monkeypatch.setattr("depalma.client.submission_socket.CLOSELY_S", 600)
    monkeypatch.setattr("depalma.client.submission_socket.ATTEMPT_S", 30)
    made: list[Submitter] = []

    async def connect(token: str = "u" * 40) -> Submitter:
        made.append(client := Submitter(bench, token))
        before = client.posts
        await client.submit()
        await client.submit()
        assert client.posts == before + 1
        return client

    yield connect
    for client in made:
        client.pool.close()


async def test_jobs_of_any_size_arrive_whole_and_only_large_ones_by_http(bench: Bench, connect: Any) -> None:
    client, rng = await connect(), random.Random(1)
    for size in (*range(40), *(rng.randrange(60_000) for _ in range(20)), 70_000):
        word = rng.randbytes(size).hex()[:size]
        job = await client.submit("echo", word, user="")
        assert bench.master.state.jobs[job].spec.argv == ("echo", word)
        assert client.pool.endpoints.seen == bench.master.state.version
    assert client.posts == 2


async def test_tasks_are_added(bench: Bench, connect: Any) -> None:
    client = await connect()
    job = await client.submit("echo", open=True)

    assert [await client.run(calls.add_tasks(job, [b"a", b"b"])) for _ in range(2)] == [1, 3]
    assert bench.master.state.jobs[job].total == 5
    assert 200 not in bench.app[API].requests


async def test_a_refusal_is_told_as_by_http_and_the_next_job_has_a_socket_again(bench: Bench, connect: Any) -> None:
    client = await connect()
    with pytest.raises(Rejected, match="retries: -5 given"):
        await client.submit(retries=-5)
    with pytest.raises(Rejected, match="job 1 is closed"):
        await client.run(calls.add_tasks(1, [b"a"]))

    assert (await client.submit(), client.posts) == (3, 1)


async def test_a_job_whose_answer_is_lost_is_made_once(bench: Bench, connect: Any) -> None:
    client, execute = await connect(), bench.master.execute

    async def without_an_answer(*arguments: Any) -> None:
        bench.master.execute = execute
        await execute(*arguments)
        raise OutcomeUnknown("leadership was lost")

    bench.master.execute = without_an_answer

    assert (await client.submit(), client.posts) == (3, 2)
    assert list(bench.master.state.jobs) == [1, 2, 3]


async def test_a_socket_that_stays_silent_is_given_up(bench: Bench, connect: Any) -> None:
    client, execute = await connect(), bench.master.execute
    (socket,) = client.pool._idle[f"{bench.url}/v1/submissions"]
    socket.sock.settimeout(0.01)
    heard = asyncio.Event()

    async def late(*arguments: Any) -> Any:
        bench.master.execute = execute
        await heard.wait()
        return await execute(*arguments)

    bench.master.execute = late
    assert [await client.submit(), await client.submit()] == [3, 4]
    heard.set()

    assert client.posts == 3
    assert await client.submit() == 5


async def test_a_master_without_the_route_is_asked_for_it_once(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.client.submission_socket.CLOSELY_S", 600)
    monkeypatch.setattr("depalma.client.submission_socket.SUBMISSIONS_PATH", "/v1/of-a-later-release")
    client = Submitter(bench, "u" * 40)
    try:
        assert [await client.submit() for _ in range(4)] == [1, 2, 3, 4]
    finally:
        client.pool.close()
    assert bench.app[API].requests == {201: 4, 404: 1}


async def test_a_user_has_the_permissions_and_the_name_that_http_gives(lab: Lab, connect: Any) -> None:  # noqa: F811
    bob, state = await connect(lab.tokens["bob"]), lab.bench.master.state
    anns = await lab.submit("ann", open=True)
    own = state.jobs[await bob.submit()]
    assert (own.spec.user, own.submitted_by, state.audit[-1].person) == ("bob", "bob", "bob")

    for refused in (bob.run(calls.add_tasks(anns.id, [b"x"])), bob.submit(user="ann"), bob.submit(priority=5)):
        with pytest.raises(Rejected) as caught:
            await refused
        assert caught.value.code == "not_authorised"
    assert (anns.total, max(state.jobs)) == (1, own.id)


@pytest.mark.parametrize("end", ["DELETE /v1/users/bob/tokens", "PATCH /v1/users/bob"])
async def test_an_open_socket_takes_nothing_after_the_end_of_its_token(lab: Lab, connect: Any, end: str) -> None:  # noqa: F811
    bob = await connect(lab.tokens["bob"])
    await lab("ada", end, {"role": "viewer"} if "PATCH" in end else None)
    before = list(lab.bench.master.state.jobs)

    with pytest.raises(Rejected):
        await bob.submit()
    assert list(lab.bench.master.state.jobs) == before


@pytest.mark.parametrize(
    "message",
    [
        b"",
        b"\xc1",
        "text",
        bytes(70_000),
        msgspec.msgpack.encode(Submission(0, "", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "a\0b", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "key", -1, "", SPEC)),
        msgspec.msgpack.encode(Submission(7, "key", 0, "", SPEC)),
        msgspec.msgpack.encode(Submission(0, "key", 0, "", msgspec.Raw(b"\x91" * 5000 + b"\x90"))),
    ],
    ids=range(9),
)
async def test_what_is_no_submission_ends_the_socket(bench: Bench, message: Any, caplog: Any) -> None:
    async with bench.http.ws_connect(f"{bench.url}/v1/submissions") as socket:
        await (socket.send_str if isinstance(message, str) else socket.send_bytes)(message)
        assert (await socket.receive(30)).type is not aiohttp.WSMsgType.BINARY
    assert not bench.master.state.jobs
    assert "failed" not in caplog.text


@pytest.mark.parametrize("why", ["idle", "deposed"])
async def test_the_master_closes_it(bench: Bench, monkeypatch: pytest.MonkeyPatch, why: str) -> None:
    monkeypatch.setattr("depalma.api.routes.submission_socket.IDLE_S", 0.01 if why == "idle" else 600)
    async with bench.http.ws_connect(f"{bench.url}/v1/submissions") as socket:
        if why == "deposed":
            bench.master.stop_leading()
        assert (await socket.receive(30)).type is aiohttp.WSMsgType.CLOSE


async def test_ctrl_c_leaves_no_answer_for_the_next_call(connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    client = await connect()

    class Interrupt(BaseException):
        pass

    def interrupted(connection: HttpConnection, message: bytes) -> bytes:
        ask(connection, message)
        raise Interrupt

    ask = HttpConnection.ask
    with monkeypatch.context() as patch:
        patch.setattr(HttpConnection, "ask", interrupted)
        with pytest.raises(Interrupt):
            await client.submit()

    assert await client.submit() == 4
