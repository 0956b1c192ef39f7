"""What a restore may need stays on masters and hosts, and everything else goes as usual."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from depalma import __version__
from depalma.agent.blobs import blob_cache, note_orders
from depalma.agent.blobs.blob_cache import BlobCache
from depalma.agent.blobs.blob_transfer import BlobTransfer
from depalma.common.files.chunking import manifest_of
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.host_links import HostLink
from depalma.master.state import commands as c
from depalma.model import HostFacts
from depalma.model.data.checkpoints import HOLD_S, CommitNote
from depalma.model.protocols.blobs import Call, Drop, Holdings, Reply
from tests.unit.blobs import test_blob_upkeep
from tests.unit.blobs.test_blob_upkeep import Keeping

HOUR_S = 3600.0


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[BlobTransfer]:
    async with aiohttp.ClientSession() as http:
        made = BlobTransfer(tmp_path / "host", http, list, 1000)
        yield made
        await made.close()


@pytest.fixture
async def leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Keeping]:
    monkeypatch.setattr(test_blob_upkeep, "GRACE_S", 0.0)
    made = Keeping(tmp_path / "master")
    made.blobs.set_leadership(True, DataLocations())
    yield made
    await made.blobs.close()


async def add(host: BlobTransfer, data: bytes, version: int = 0) -> str:
    file = host.cache.directory.parent / "new"
    file.write_bytes(data)
    digest = (await host.adopt(file)).digest
    host.spare(digest)
    if version:
        await host.cache.notes.add(CommitNote(1, 0, "", version, digest, len(data), 1.0, 1))
    return digest


def connect(leader: Keeping, host: BlobTransfer) -> None:
    async def send(call: Call) -> None:
        if isinstance(call.order, Drop):
            host.cache.drop(call.order.digests)
            link.answer(call.number, Reply())
        else:
            link.answer(call.number, await note_orders.carry_out(call.order, host))

    link = HostLink("h1", send, lambda: None)
    leader.blobs.hosts.receive(link, Holdings(host.cache.changes(everything=True), 0))


@pytest.mark.parametrize(("ago_s", "on_master", "on_host"), [(HOLD_S - HOUR_S, 1, 1), (HOLD_S + HOUR_S, 0, 0)])
async def test_a_restarted_leader_holds_what_is_older_than_the_restore(
    leader: Keeping, host: BlobTransfer, ago_s: float, on_master: int, on_host: int
) -> None:
    restored_at = time.time() - ago_s
    digests = [await leader.put(data) and await add(host, data) for data in (b"before", b"after")]
    for file in leader.blobs.path(digests[0]), host.cache.directory / digests[0]:
        os.utime(file, (restored_at - 1, restored_at - 1))
    leader.machine.begin_anew("restored")
    leader.do(c.AddHost("", "h1", (), {}, 0, 1, 0, 1.0))
    facts = HostFacts(slots=1, cpus=1, memory_bytes=1, gpus=0, version=__version__, python="3.11", address="127.0.0.1")
    leader.do(c.HostUp("h1", "first", facts, restored_at))
    leader.machine.restore(list(leader.machine.snapshot()))
    leader.do(c.HostUp("h1", "second", facts, time.time()))
    connect(leader, host)

    await leader.round()
    await leader.blobs.restore_hold.ask_hosts()
    await leader.round()

    assert list(filter(leader.blobs.has, digests)) == digests[:on_master]
    assert sorted(host.cache.changes(everything=True)) == sorted(digests[:on_host])


@pytest.mark.parametrize(("ago_s", "held"), [(HOLD_S - HOUR_S, 1), (HOLD_S + HOUR_S, 0)])
async def test_a_cluster_that_began_empty_holds_what_is_older_than_itself(leader, host, ago_s, held):
    founded_at = time.time() - ago_s
    digests = [await add(host, data) for data in (b"before", b"after")]
    os.utime(host.cache.directory / digests[0], (founded_at - 1, founded_at - 1))
    leader.do(c.AddHost("", "h1", (), {}, 0, 1, 0, founded_at))
    facts = HostFacts(slots=1, cpus=1, memory_bytes=1, gpus=0, version="0.6.0", python="3.11", address="127.0.0.1")
    leader.do(c.HostUp("h1", "older", replace(facts, version="0.5.0"), time.time()))
    leader.do(c.HostUp("h1", "upgraded", facts, time.time()))
    connect(leader, host)
    assert bool(await leader.blobs.restore_hold.view()) == held
    await leader.round()
    assert list(host.cache.changes(everything=True)) == digests[:held]


async def test_hosts_that_are_all_added_again_found_no_cluster(leader, host):
    founded_at = time.time() - HOUR_S
    facts = HostFacts(slots=1, cpus=1, memory_bytes=1, gpus=0, version="0.6.0", python="3.11", address="127.0.0.1")
    leader.do(c.AddHost("", "h1", (), {}, 0, 1, 0, founded_at))
    leader.do(c.HostUp("h1", "first", facts, founded_at))
    os.utime(host.cache.directory / await add(host, b"its own"), (founded_at + 60, founded_at + 60))
    leader.do(c.RemoveHost("", "h1", True, time.time()))
    leader.machine.restore(list(leader.machine.snapshot()))
    leader.do(c.AddHost("", "h1", (), {}, 0, 1, 0, time.time(), from_file=False))
    leader.do(c.HostUp("h1", "second", facts, time.time()))
    connect(leader, host)
    assert await leader.blobs.restore_hold.view() is None


async def test_what_only_the_masters_hold_is_shown(leader: Keeping, tmp_path: Path) -> None:
    (tmp_path / "result").write_bytes(b"large")
    await leader.blobs.store.chunked.adopt(tmp_path / "result", manifest_of(b"large"))
    leader.machine.begin_anew("restored")
    held = await leader.blobs.restore_hold.view()
    assert (held.blobs, held.size_bytes) == (1, 5)


@pytest.mark.parametrize("limit", ["bytes", "number"])
async def test_the_newest_version_is_evicted_last(host: BlobTransfer, limit: str, monkeypatch) -> None:
    _, newest, _ = await add(host, b"one", 1), await add(host, b"two", 2), await add(host, b"any")
    if limit == "number":
        monkeypatch.setattr(blob_cache, "MOST_CACHED", 0)
    restarted = BlobCache(host.cache.directory.parents[1], 3 if limit == "bytes" else 1000)
    restarted.needed_checkpoints = set
    restarted.evict()
    assert os.listdir(restarted.directory) == os.listdir(restarted.directory.with_name("commits")) == [newest]


async def test_a_full_disk_takes_even_a_running_tasks_version_but_not_its_note(host: BlobTransfer) -> None:
    newest = await add(host, bytes(2000), 1)
    host.cache.needed_checkpoints = lambda: {newest}
    host.cache.evict(room_bytes=5000)
    assert os.listdir(host.cache.directory) == [newest]
    host.cache.evict(is_short=lambda: True)
    restarted = BlobCache(host.cache.directory.parents[1], 1000)
    assert (os.listdir(restarted.directory), [note.digest for note in restarted.notes.of_evicted()]) == ([], [newest])


async def test_a_damaged_note_costs_only_its_own_checkpoint(host: BlobTransfer) -> None:
    damaged, sound = await add(host, b"one", 1), await add(host, b"two", 2)
    (host.cache.directory.with_name("commits") / damaged).write_bytes(b"\0\xff")
    assert [note.digest for note in BlobCache(host.cache.directory.parents[1], 1000).notes] == [sound]


async def test_notes_without_archives_do_not_pile_up(host: BlobTransfer) -> None:
    for version in range(1, 6):
        await host.cache.notes.add(CommitNote(1, 0, "", version, manifest_of(bytes(version)).digest, 1, 1.0, 1))
    restarted = BlobCache(host.cache.directory.parents[1], 1000)
    assert sorted(note.version for note in restarted.notes.of_evicted()) == [4, 5]


async def test_tasks_that_commit_the_same_bytes_do_not_crowd_out_the_one_that_made_them(host, monkeypatch):
    monkeypatch.setattr("depalma.agent.blobs.note_files._MOST_OF_ONE_BLOB", 3)
    await add(host, b"weights", version=4)
    (first,) = host.cache.notes
    for job in range(2, 7):
        await host.cache.notes.add(replace(first, job=job))
    assert [note.job for note in host.cache.notes] == [1, 5, 6]
