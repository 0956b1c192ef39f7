"""Channels in a stream, over real WebSockets that are cut."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from depalma.common.streams import tcp
from depalma.common.streams.channels import FIRST_WINDOW_BYTES, MAX_CHANNELS, Channel, ChannelError, Channels
from depalma.common.streams.stream import Stream, dial
from depalma.model.protocols.exec_sessions import ProtocolViolation


class Ends:
    """Both ends of a stream; the near one connects again and again."""

    def __init__(self) -> None:
        self.near, self.far = Stream(), Stream()
        self.channels = Channels(self.near)
        self.accepted: dict[str, Channel] = {}
        self.connections: list[asyncio.Transport] = []
        Channels(self.far, self._accept)

    def _accept(self, channel: Channel) -> None:
        self.accepted[channel.target] = channel
        channel.accept()

    async def open(self, name: str) -> tuple[Channel, Channel]:
        return await self.channels.open(name), self.accepted[name]

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        websocket = web.WebSocketResponse()
        await websocket.prepare(request)
        self.connections.append(request.transport)
        await self.far.carry(websocket, speaks_first=True)
        return websocket

    async def connect(self, url: str) -> None:
        async with aiohttp.ClientSession() as http:
            while not self.near.over.is_set():
                async with dial(http, url, None, 60) as websocket:
                    await self.near.carry(websocket, speaks_first=False)


@pytest.fixture
async def ends() -> AsyncIterator[Ends]:
    made = Ends()
    async with RawTestServer(made.serve) as server:
        connecting = asyncio.create_task(made.connect(str(server.make_url("/"))))
        yield made
        made.near.abandon("")
        await connecting


async def test_hundreds_of_channels_lose_nothing_under_cuts(ends: Ends) -> None:
    chance = random.Random(1)

    async def write(channel: Channel, data: bytes) -> None:
        await channel.write(data)
        channel.write_eof()

    async def read(channel: Channel) -> bytes:
        whole = b""
        while data := await channel.read():
            whole += data
            if chance.random() < 0.03:
                ends.connections[-1].abort()
        return whole

    async def there_and_back(number: int) -> None:
        near, far = await ends.open(str(number))
        data = chance.randbytes(1000 if number % 50 else 1_000_000)
        assert await asyncio.gather(write(near, data), read(far)) == [None, data]
        assert await asyncio.gather(write(far, data), read(near)) == [None, data]
        near.close()
        far.close()

    spare_bytes = ends.channels.spare_bytes
    await asyncio.wait_for(asyncio.gather(*map(there_and_back, range(200))), 60)
    assert len(ends.connections) > 1
    assert (ends.channels.by_number, ends.channels.spare_bytes) == ({}, spare_bytes)


async def test_joined_sockets_keep_the_order_of_bytes_that_pass_at_once_or_wait(ends: Ends) -> None:
    chance, loop = random.Random(2), asyncio.get_running_loop()
    pieces = [chance.randbytes(chance.choice([1, 100, 5000, 400_000])) for _ in range(60)]
    (sender, near), (receiver, far) = socket.socketpair(), socket.socketpair()
    for each in (sender, near, receiver, far):
        each.setblocking(False)
    far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 20_000)  # It often takes only a part of a message.

    async def write() -> None:
        for piece in pieces:
            await loop.sock_sendall(sender, piece)
            await asyncio.sleep(0)
        sender.shutdown(socket.SHUT_WR)

    async def read() -> bytes:
        whole = bytearray()
        while data := await loop.sock_recv(receiver, 30_000):
            whole += data
            if chance.random() < 0.01:
                ends.connections[-1].abort()
        receiver.shutdown(socket.SHUT_WR)
        return bytes(whole)

    with sender, receiver:
        joins = map(tcp.join, (near, far), await ends.open("web"), strict=True)
        whole, *_ = await asyncio.wait_for(asyncio.gather(read(), write(), *joins), 60)
    assert whole == b"".join(pieces)
    assert ends.channels.by_number == {}


async def test_a_channel_that_is_not_read_holds_up_only_its_own_writer(ends: Ends) -> None:
    (unread, flooding), (near, far) = await ends.open("slow"), await ends.open("other")
    writing = asyncio.create_task(flooding.write(bytes(FIRST_WINDOW_BYTES + 1)))
    await far.write(b"last words")
    far.close("it was reset")
    assert await near.read() == b"last words"
    with pytest.raises(ChannelError, match="it was reset"):
        await near.read()
    assert not writing.done()
    unread.close()
    with pytest.raises(ChannelError):
        await writing


async def test_there_is_a_limit_of_channels(ends: Ends) -> None:
    await asyncio.gather(*(ends.open("web") for _ in range(MAX_CHANNELS)))
    with pytest.raises(ChannelError, match="the most at once"):
        await ends.open("web")


def test_bad_messages_are_refused() -> None:
    chance, stream, opened = random.Random(1), Stream(), list[Channel]()
    Channels(stream, opened.append)
    for _ in range(2000):
        message = struct.pack("!BQ", chance.randrange(8), chance.randrange(4)) + chance.randbytes(8)
        with contextlib.suppress(ProtocolViolation):
            stream.on_message(memoryview(message)[: chance.randrange(20)])
    assert len(opened) == 4
    with pytest.raises(ProtocolViolation, match="beyond the window"):
        stream.on_message(memoryview(struct.pack("!BQ", 2, 0) + bytes(FIRST_WINDOW_BYTES + 1)))
