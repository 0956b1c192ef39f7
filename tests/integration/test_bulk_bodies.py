"""Large bodies and relayed streams pass the API's port, with and without TLS. The clients are threads."""

from __future__ import annotations

import asyncio
import gc
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web

from depalma.client.http.connections import HttpConnection
from depalma.client.http.transport import Request
from depalma.common.blob_files.sending import send_bytes
from depalma.common.http_server import HttpServerConnections
from depalma.common.security.certificates import CA_FILE, CertificateFiles
from depalma.common.security.trust import Trust, verifying
from depalma.master.api import bulk_bodies, stream_relay
from depalma.master.api.listener import Listener, ServerKeys
from depalma.master.api.problems import Problem
from tests.support.certificates import CLUSTER, throwaway_secrets
from tests.support.fake_leader import wait_until

DATA = random.Random(1).randbytes(9_000_000)
MESSAGE = DATA[:250_000]
Socket = aiohttp.ClientWebSocketResponse


class Port:
    """A listener whose handlers echo a body, refuse one half way, and join two WebSockets."""

    def __init__(self, trust: Trust | None) -> None:
        self.trust, self.url = trust, ""
        self.state = SimpleNamespace(version=0)
        self._waiting: asyncio.Queue[web.Request] = asyncio.Queue()
        self.relay = asyncio.create_task(self._splice())

    async def _splice(self) -> tuple[web.StreamResponse, web.StreamResponse]:
        return await stream_relay.splice(self, await self._waiting.get(), await self._waiting.get())

    async def handle(self, request: web.Request) -> web.StreamResponse:
        if request.path == "/relay":
            self._waiting.put_nowait(request)
            await asyncio.wait([self.relay])
            return web.Response()
        if request.path == "/refuse":
            await anext(bulk_bodies.body_pieces(request, len(DATA)))
            return web.Response(status=507)
        try:
            body = await bulk_bodies.whole_body(request, len(DATA))
        except Problem as problem:
            return problem.response("")
        return await send_bytes(request, body)

    async def ask(self, talk: Callable[[HttpConnection], None]) -> None:
        with closing(HttpConnection.to(self.url, self.trust, timeout_s=30)) as connection:
            await asyncio.to_thread(talk, connection)

    async def join(self, talk: Callable[[Socket, Socket], Awaitable[None]], **options) -> None:
        async def connect() -> None:
            async with asyncio.timeout(60), aiohttp.ClientSession(self.url) as http:
                ends = await asyncio.gather(
                    *(http.ws_connect("/relay", ssl=verifying(self.trust), **options) for _ in range(2))
                )
                sockets = [raw for end in ends if (raw := end.get_extra_info("socket")) is not None]
                await talk(*ends)
                await asyncio.gather(*(end.close() for end in ends))
                await wait_until(lambda: all(raw.fileno() < 0 for raw in sockets), "the end of TLS")

        await asyncio.to_thread(asyncio.run, connect())


@pytest.fixture(params=["http", "https"])
async def port(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Port]:
    secrets = throwaway_secrets(tmp_path / "secrets", ["m1"])
    port = Port(Trust(secrets / CA_FILE))
    server = web.Server(port.handle, lingering_time=1.0)
    keys = ServerKeys(CertificateFiles.of(secrets, CLUSTER, "m1"), port.trust)
    listener = Listener(HttpServerConnections(server), keys, plain=True)
    await listener.start("127.0.0.1", 0)
    port.url = f"{request.param}://127.0.0.1:{listener.ports[0]}"
    yield port
    port.relay.cancel()
    await wait_until(lambda: not server.connections, "the end of all connections")
    await listener.close()


async def test_bodies_of_any_size_follow_each_other_on_one_connection(port: Port) -> None:
    def talk(connection: HttpConnection) -> None:
        pick = random.Random(2).randrange
        for size_bytes in [len(DATA), 0, *(pick(500_000) for _ in range(30))]:
            assert connection.exchange(Request("PUT", "/", DATA[:size_bytes]), {}).read() == DATA[:size_bytes]

    await port.ask(talk)


async def test_the_rest_of_a_refused_body_is_not_taken_for_a_request(port: Port) -> None:
    def talk(connection: HttpConnection) -> None:
        body = b"\n" * 4_400_000 + b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
        assert connection.exchange(Request("PUT", "/refuse", body), {}).status == 507
        assert connection.exchange(Request("PUT", "/", b"next"), {}).read() == b"next"

    await port.ask(talk)


async def test_a_body_that_stands_still_is_refused(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_bodies, "BODY_TIMEOUT_S", 0.05)

    def talk(connection: HttpConnection) -> None:
        connection.connect().sendall(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nsome")
        assert b"body_timeout" in connection.getresponse().read()

    await port.ask(talk)


async def test_a_relay_delivers_everything(port: Port) -> None:
    async def send(socket: Socket) -> None:
        for _ in range(400):
            await socket.send_bytes(MESSAGE)
        await socket.close()

    async def talk(one: Socket, other: Socket) -> None:
        sending = asyncio.create_task(send(one))
        assert [message.data == MESSAGE async for message in other] == [True] * 400
        await sending

    await port.join(talk)


async def test_a_relay_slows_down_while_the_state_changes(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_relay, "_BYTES_PER_S_IF_BUSY", len(MESSAGE) / 0.1)

    async def talk(one: Socket, other: Socket) -> None:
        began_s = time.monotonic()
        for _ in range(5):
            port.state.version += 1
            await one.send_bytes(MESSAGE)
            assert await other.receive_bytes() == MESSAGE
        assert time.monotonic() - began_s >= 0.2

    await port.join(talk)


async def test_a_slow_reader_stops_the_writer_and_a_cancelled_relay_cuts_both(port: Port) -> None:
    main = asyncio.get_running_loop()

    async def talk(one: Socket, other: Socket) -> None:
        for _ in range(600):  # more than the kernel's buffers of four sockets hold
            sending = asyncio.create_task(one.send_bytes(MESSAGE))
            await asyncio.wait([sending], timeout=0.3)
            if not sending.done():
                break
        assert not sending.done()
        await other.send_bytes(b"the other direction is free")
        assert await one.receive_bytes() == b"the other direction is free"
        main.call_soon_threadsafe(port.relay.cancel)
        await asyncio.gather(sending, return_exceptions=True)
        for end in (one, other):
            async for _ in end:
                pass
            assert end.closed

    await port.join(talk)


async def test_a_relay_that_is_cancelled_while_it_closes_reports_no_error(port: Port) -> None:
    """So it goes when an agent dies just after a request. An error in the event loop would stop the master."""
    main, reported = asyncio.get_running_loop(), []
    main.set_exception_handler(lambda _, context: reported.append(context["message"]))

    async def talk(one: Socket, other: Socket) -> None:
        await one.close()
        assert (await other.receive()).type is aiohttp.WSMsgType.CLOSE
        main.call_soon_threadsafe(port.relay.cancel)
        await wait_until(port.relay.done, "the end of the relay")

    await port.join(talk, autoclose=False)
    with pytest.raises(asyncio.CancelledError):
        await port.relay
    gc.collect()  # A future reports its unread error when it is freed.
    assert not reported


async def test_a_silent_relay_ends(port: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_relay, "SILENT_S", 0.05)

    async def talk(one: Socket, other: Socket) -> None:
        assert [(await end.receive()).type for end in (one, other)] == [aiohttp.WSMsgType.CLOSED] * 2

    await port.join(talk)
