"""A host passes a value on while it arrives, and never passes on a part as the whole."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import aiohttp
import pytest
from aiohttp import test_utils, web

from depalma.agent.programs import value_transfers
from depalma.agent.programs.values import HostValues

HALF = 1_000_000


async def pass_on(values: HostValues, data: bytes, *, is_cut: bool) -> bytes:
    """Uploads the second half of a value, or breaks off, only once a reader has been given a part of the first."""
    arriving = asyncio.get_running_loop().create_future()

    async def serve(request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "GET":
            return await value_transfers.send(request, await arriving)
        await value_transfers.receive(request.content, len(data), values, arriving.set_result)
        return web.Response()

    async with test_utils.RawTestServer(serve) as server, aiohttp.ClientSession() as http:
        _, upload = await asyncio.open_connection(server.host, server.port)
        try:
            upload.write(b"PUT / HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n\r\n%b" % (len(data), data[:HALF]))
            async with asyncio.timeout(10), http.get(server.make_url("/")) as response:
                first = await response.content.readexactly(HALF // 2)
                if is_cut:
                    upload.transport.abort()
                else:
                    upload.write(data[HALF:])
                return first + await response.content.read()
        finally:
            upload.close()


@pytest.fixture(params=["in memory", "on disk"])
def values(request, tmp_path: Path) -> HostValues:
    values = HostValues(tmp_path)
    if request.param == "in memory":
        values.measure()
    return values


def test_a_value_is_read_while_it_arrives(values: HostValues) -> None:
    data = os.urandom(2 * HALF + 1)
    assert asyncio.run(pass_on(values, data, is_cut=False)) == data
    (value,) = values.by_secret.values()
    if isinstance(value.place, int):
        os.close(value.place)


def test_the_reader_of_a_value_that_breaks_off_gets_an_error(values: HostValues) -> None:
    with pytest.raises(aiohttp.ClientPayloadError):
        asyncio.run(pass_on(values, os.urandom(2 * HALF), is_cut=True))
    assert not values.by_secret
