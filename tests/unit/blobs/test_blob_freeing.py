"""Removed data goes without a grace period, unless somebody uses it at any step of the round."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from depalma import __version__
from depalma.common.blob_files import read_leases
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.freeing import FreeingRequest
from depalma.master.blobs.host_links import HostLink
from depalma.master.state import commands as c
from depalma.model import HostFacts, JobSpec
from depalma.model.protocols.blobs import AskUse, Call, Drop, Holding, Holdings, Reply
from tests.unit.blobs.test_blob_upkeep import Clock, Keeping
from tests.unit.blobs.test_chunked_blobs import MANIFEST, store

DIGEST = MANIFEST.digest


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Keeping]:
    """A leader that has the blob of a data set which has just been removed."""
    made = Keeping(tmp_path / "blobs")
    made.blobs.set_leadership(True, DataLocations())
    await store(made.blobs.store.chunked)
    made.do(c.AddDataSet("", "images", "ann", MANIFEST.payload, 1, 1, 1.0))
    assert not await frees(made)
    made.do(c.RemoveDataSet("", "images", "ann", 2.0))
    yield made
    await made.blobs.close()


async def frees(leader: Keeping, midway: Callable[[], object] = object, *, still_leads: bool = True) -> bool:
    async def flush_log() -> bool:
        midway()
        leader.blobs.referenced.changed(leader.machine.drain_changes().jobs)
        return still_leads

    await leader.blobs.freeing.round(flush_log)
    return not leader.blobs.has(DIGEST)


async def test_a_download_that_begins_in_the_round_holds_the_blob_until_it_stops_asking(
    leader: Keeping, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr(read_leases, "time", clock)
    assert not await frees(leader, lambda: leader.blobs.freeing.note_read(DIGEST))
    assert not await frees(leader)
    clock.now += read_leases.READ_LEASE_S + 1
    assert await frees(leader)


async def test_a_download_by_ranges_holds_the_blob(leader: Keeping) -> None:
    assert [len(data) async for data in leader.blobs.stream(MANIFEST, 0, 1)] == [1]
    assert not await frees(leader)


async def test_an_open_request_that_relies_on_the_blob_holds_it(leader: Keeping) -> None:
    has_checked, may_end = asyncio.Event(), asyncio.Event()

    async def submit() -> None:
        await leader.blobs.ensure_majority(DIGEST)
        has_checked.set()
        await may_end.wait()

    request = asyncio.create_task(submit())
    await has_checked.wait()
    assert not await frees(leader)
    may_end.set()
    await request
    assert await frees(leader)


async def test_a_job_that_was_on_its_way_into_the_log_holds_the_blob_until_it_is_removed(leader: Keeping) -> None:
    spec = JobSpec(kind="command", argv=("cat",), stdin=MANIFEST.payload)
    assert not await frees(leader, lambda: leader.do(c.SubmitJob("", spec, 3.0)))
    leader.do(c.CancelJobs("", (1,), 4.0))
    leader.do(c.RemoveJobs("", (1,), 5.0))
    leader.blobs.referenced.changed([1])
    assert await frees(leader)


async def test_nothing_is_freed_during_a_backup_or_by_a_deposed_leader(leader: Keeping) -> None:
    with leader.blobs.freeing.paused():
        assert not await frees(leader)
    assert not await frees(leader, still_leads=False)
    assert await frees(leader)


async def test_a_late_order_does_not_delete_a_copy_that_a_leader_has_counted_since(leader: Keeping) -> None:
    answer = leader.blobs.freeing.answer
    assert answer(FreeingRequest("first", [DIGEST])) == []
    leader.blobs.use(DIGEST)
    answer(FreeingRequest("first", [DIGEST], delete=True))
    answer(FreeingRequest("second", [DIGEST]))
    answer(FreeingRequest("first", [DIGEST], delete=True))
    assert leader.blobs.has(DIGEST)


@pytest.mark.parametrize("host_is", ["idle", "using it", "silent"])
async def test_every_holder_has_to_say_that_it_does_not_use_the_blob(leader: Keeping, host_is: str) -> None:
    leader.do(c.AddHost("", "h1", (), {}, 0, 1, 0, 1.0))
    leader.do(c.HostUp("h1", "i1", HostFacts(1, 1, 1, 0, __version__, "3.11", ""), 1.0))
    orders = []

    async def send(call: Call) -> None:
        orders.append(type(call.order))
        link.answer(call.number, Reply(in_use=[DIGEST] if host_is == "using it" else []))

    link = HostLink("h1", send, lambda: None)
    leader.blobs.hosts.receive(link, Holdings({DIGEST: Holding(1)}, 0))
    if host_is == "silent":
        link.close()

    assert await frees(leader) == (host_is == "idle")
    assert orders == {"idle": [AskUse, Drop], "using it": [AskUse]}.get(host_is, [])
