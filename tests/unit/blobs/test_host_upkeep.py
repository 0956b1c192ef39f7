"""A host checks the copies that it keeps without being asked."""

from __future__ import annotations

import asyncio
from pathlib import Path

import aiohttp
import pytest

from depalma.agent.blobs import blob_link
from depalma.agent.blobs.blob_transfer import BlobTransfer
from tests.unit.blobs.test_chunked_blobs import MANIFEST, damage, store


async def test_the_weekly_check_finds_silent_damage_and_tells_the_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blob_link, "_REPORT_S", 0.001)
    monkeypatch.setattr(blob_link, "_SCRUB_S", 0.01)
    async with aiohttp.ClientSession() as http, asyncio.TaskGroup() as group:
        blobs = BlobTransfer(tmp_path, http, list, 2**30)
        cache = blobs.cache
        damaged, sound = await store(cache.chunked), await store(cache.chunked, b"sound")
        await asyncio.gather(cache.make_durable(damaged), cache.make_durable(sound))
        damage(cache.directory / damaged, 25)
        assert await cache.chunked.is_sound(damaged)  # nothing but reading it shows the damage
        cache.changes()

        running = group.create_task(blob_link.BlobLink("h1", blobs, http, None).run())
        await asyncio.wait_for(cache.has_news.wait(), 60)

        assert (cache.changes(), cache.durable) == ({damaged: None}, {sound})
        assert await cache.begin(MANIFEST) == [2]  # the only chunk to fetch again
        running.cancel()
