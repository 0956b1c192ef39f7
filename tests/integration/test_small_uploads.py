"""A host sends small blobs to a real master, several in a request."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import aiohttp
import pytest

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.agent.blobs.small_uploads import SmallUploads
from depalma.master.daemon import Master
from depalma.model import Payload
from depalma.model.protocols.agents import HOST_HEADER
from tests.support.one_master import running_master


class Lab(NamedTuple):
    master: Master
    host: BlobTransfer
    uploads: SmallUploads
    requests: list[object]

    async def add(self, data: bytes) -> Payload:
        file = self.host.cache.directory.with_name("new")
        file.write_bytes(data)
        return await self.host.adopt(file)


@pytest.fixture
async def lab(tmp_path: Path) -> AsyncIterator[Lab]:
    requests: list[object] = []

    async def note(*facts: object) -> None:
        requests.append(facts)

    trace = aiohttp.TraceConfig()
    trace.on_request_start.append(note)
    async with running_master(tmp_path) as master:
        headers = {"Authorization": f"Bearer {master.secrets.agent_token}", HOST_HEADER: "h1"}
        url = master.config.url(master.config.master(master.master_id))
        async with aiohttp.ClientSession(headers=headers, trace_configs=[trace]) as http:
            host = BlobTransfer(tmp_path / "host", http, lambda: [url], 10**9)
            host.is_linked.set()
            yield Lab(master, host, SmallUploads(host, lambda: True), requests)
            await host.close()


async def test_many_blobs_take_few_requests(lab: Lab) -> None:
    blobs = [await lab.add(b"%d" % (number % 90)) for number in range(100)]

    assert all(await asyncio.gather(*map(lab.uploads.store, blobs)))

    assert all(lab.master.blobs.has(blob.digest) for blob in blobs)
    assert len(lab.requests) == 2


async def test_nothing_counts_as_stored_after_a_refusal_or_without_a_leader(lab: Lab) -> None:
    sound, damaged, large = await lab.add(b"sound"), await lab.add(b"damaged"), await lab.add(bytes(100_000))
    (lab.host.cache.directory / damaged.digest).write_bytes(b"zeroed!")

    assert not any(await asyncio.gather(*map(lab.uploads.store, (sound, damaged, large))))
    lab.host.is_linked.clear()
    assert not await lab.uploads.store(sound)

    assert not lab.master.blobs.has(damaged.digest)
    assert len(lab.requests) == 1


async def test_a_cancelled_attempt_disturbs_no_other(lab: Lab) -> None:
    blobs = [await lab.add(b"first"), await lab.add(b"second")]
    first, second = (asyncio.create_task(lab.uploads.store(blob)) for blob in blobs)
    asyncio.get_running_loop().call_soon(first.cancel)

    assert await second
