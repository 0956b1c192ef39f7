"""A finished file becomes a blob of its host: in one pass, and out of the reach of the task that has written it."""

from __future__ import annotations

import asyncio
import hashlib
import os
import random
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import psutil
import pytest

from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.common.blob_files.chunked_files import verify_file
from depalma.common.files.chunking import manifest_of

DATA = random.Random(0).randbytes(9_000_000)


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[BlobTransfer]:
    """It has sandboxes once there is a directory `people`."""
    async with aiohttp.ClientSession() as http:
        host = BlobTransfer(tmp_path, http, list, 10 * len(DATA), has_sandboxes=(tmp_path / "people").exists)
        yield host
        await host.close()


@pytest.fixture
def result(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "result").write_bytes(DATA)
    return tmp_path / "out" / "result"


@pytest.mark.parametrize("durable", [True, False], ids=["durable", "on its host"])
@pytest.mark.parametrize(("has_sandboxes", "is_own", "writes"), [(False, False, 0), (True, True, 0), (True, False, 1)])
async def test_a_file_is_read_once_and_copied_only_if_a_task_can_reach_it(
    host: BlobTransfer, result: Path, tmp_path: Path, durable: bool, has_sandboxes: bool, is_own: bool, writes: int
) -> None:
    if has_sandboxes:
        (tmp_path / "people").mkdir()
    uploaded = manifest_of(DATA).digest
    before = psutil.Process().io_counters()

    digest = (await host.adopt(result, durable, is_own=is_own)).digest
    path = await host.have(digest, 0)

    after = psutil.Process().io_counters()
    assert round((after.read_chars - before.read_chars) / len(DATA)) == 1
    assert round((after.write_chars - before.write_chars) / len(DATA)) == writes
    assert path.read_bytes() == DATA
    assert not durable or digest == uploaded
    assert not os.listdir(result.parent)


@pytest.mark.parametrize("size_bytes", [5000, len(DATA)], ids=["plain", "chunked"])
async def test_a_task_that_goes_on_writing_cannot_make_a_blob_differ_from_its_name(
    host: BlobTransfer, result: Path, tmp_path: Path, size_bytes: int
) -> None:
    (tmp_path / "people").mkdir()
    os.truncate(result, size_bytes)
    with result.open("r+b") as still_open:
        adopting = asyncio.create_task(host.adopt(result))
        is_last = False
        while not is_last:
            is_last = adopting.done()
            os.pwrite(still_open.fileno(), os.urandom(100), random.randrange(size_bytes - 100))
            await asyncio.sleep(0)

    blob = host.cache.directory / adopting.result().digest
    if size_bytes == len(DATA):
        verify_file(blob)
    else:
        assert hashlib.sha256(blob.read_bytes()).hexdigest() == blob.name


@pytest.mark.parametrize("size_bytes", [100, len(DATA)], ids=["at the end", "on the way"])
async def test_a_copy_that_fills_the_disk_leaves_no_blob(
    host: BlobTransfer, result: Path, tmp_path: Path, size_bytes: int
) -> None:
    (tmp_path / "people").mkdir()
    os.truncate(result, size_bytes)
    result.with_suffix(".part").symlink_to("/dev/full")

    with pytest.raises(OSError, match="No space left"):
        await host.adopt(result)

    assert os.listdir(result.parent) == [result.name]
    assert not os.listdir(host.cache.directory)
