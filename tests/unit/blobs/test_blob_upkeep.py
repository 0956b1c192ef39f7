"""Masters fetch what the state names and collect what nothing names, never too early."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest

from depalma import __version__, items
from depalma.common.files.chunking import manifest_of
from depalma.master.blobs import references, upkeep
from depalma.master.blobs.service import BlobService, BlobStore
from depalma.master.blobs.upkeep import BlobUpkeep
from depalma.master.blobs.uploads import Sender
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.snapshot import new_cluster
from depalma.model import HostFacts, JobSpec, Payload, Report
from depalma.model.data.attachments import Attached, header
from depalma.model.data.manifests import Manifest, chunk_hash

GRACE_S = 600.0


class Clock:
    """Stands in for `time` where graces are counted."""

    def __init__(self) -> None:
        self.now = time.monotonic()

    def monotonic(self) -> float:
        return self.now


class Keeping:
    """One master without peers: its state, its blobs, and its upkeep."""

    def __init__(self, directory: Path) -> None:
        self.machine = ClusterStateMachine()
        self.blobs = BlobService(BlobStore(directory), {}, "m" * 64, state=lambda: self.machine.state)
        self.newest: int | None = 0
        self.upkeep = BlobUpkeep(self.blobs, lambda: self.machine.state, self._newest, GRACE_S)

    async def _newest(self) -> int | None:
        return self.newest

    async def round(self) -> tuple[int, int]:
        """As a master does that has applied something since the last round."""
        self.upkeep.referenced.changed(self.machine.drain_changes().jobs)
        return await self.upkeep.round()

    async def put(self, data: bytes) -> str:
        return await self.blobs.put_bytes(data)

    def do(self, command: c.AnyLogCommand) -> object:
        outcome = self.machine.apply(c.encode(command), self.machine.state.version + 1)
        assert isinstance(outcome, c.Applied), outcome
        return outcome.value

    def add_code(self, digest: str, needs: str = "") -> None:
        self.do(c.AddCode("", "pkg", "folder", digest, 1, "ann", 1.0, needs))


def function(digest: str) -> JobSpec:
    """A job of one task that names a blob."""
    return JobSpec(kind="function", function_pickle=Payload(digest=digest, size_bytes=8))


@pytest.fixture
async def keeping(tmp_path: Path) -> AsyncIterator[Keeping]:
    made = Keeping(tmp_path / "blobs")
    yield made
    await made.blobs.close()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    made = Clock()
    monkeypatch.setattr(upkeep, "time", made)
    monkeypatch.setattr("depalma.master.blobs.service.time", made)
    monkeypatch.setattr("depalma.master.blobs.uploads.time", made)
    return made


async def test_what_nothing_names_goes_after_its_grace(keeping: Keeping, clock: Clock) -> None:
    """What the state names stays: archives of earlier entries and requirements too."""
    kept = [await keeping.put(data) for data in (b"one", b"two", b"needs")]
    keeping.add_code(kept[0])
    keeping.add_code(kept[1], kept[2])
    lost = await keeping.put(b"nobody's")

    assert await keeping.round() == (0, 0)
    clock.now += GRACE_S - 1
    assert await keeping.round() == (0, 0)
    clock.now += 2
    assert await keeping.round() == (0, 1)
    assert [keeping.blobs.has(digest) for digest in (*kept, lost)] == [True, True, True, False]


async def test_the_grace_begins_when_this_process_first_saw_it_unnamed(keeping: Keeping, clock: Clock) -> None:
    """Files that were here before, however old they look."""
    digest = await keeping.put(b"old")
    keeping.blobs.used_s.clear()
    clock.now += 100 * GRACE_S
    assert await keeping.round() == (0, 0)
    clock.now += GRACE_S + 1
    assert await keeping.round() == (0, 1)
    assert not keeping.blobs.has(digest)


@pytest.mark.parametrize("how", ["ensure", "put again", "asked by a peer"])
async def test_whoever_counts_on_it_renews_the_grace(keeping: Keeping, clock: Clock, how: str) -> None:
    """It is about to be named."""
    digest = await keeping.put(b"soon")
    await keeping.round()
    clock.now += GRACE_S - 1
    match how:
        case "ensure":
            await keeping.blobs.ensure_majority(digest)
        case "put again":
            await keeping.put(b"soon")
        case _:
            assert keeping.blobs.use(digest)
    clock.now += GRACE_S - 1
    assert await keeping.round() == (0, 0)
    clock.now += GRACE_S
    assert await keeping.round() == (0, 1)


@pytest.mark.parametrize("newest", [None, 5])
async def test_a_master_that_is_behind_collects_nothing(keeping: Keeping, clock: Clock, newest: int | None) -> None:
    """What it does not know yet may name it."""
    await keeping.put(b"named by what comes")
    await keeping.round()
    keeping.newest = newest
    clock.now += 2 * GRACE_S
    assert await keeping.round() == (0, 0)


async def test_nothing_goes_while_somebody_saves_everything(keeping: Keeping, clock: Clock) -> None:
    """The blobs of a snapshot are fetched after it."""
    await keeping.put(b"of a job that was just forgotten")
    await keeping.round()
    keeping.blobs.hold(3 * GRACE_S)
    clock.now += 2 * GRACE_S
    assert await keeping.round() == (0, 0)
    clock.now += 2 * GRACE_S
    assert await keeping.round() == (0, 1)


async def test_a_result_stays_while_a_silent_host_may_still_report_it(keeping: Keeping, clock: Clock) -> None:
    keeping.do(c.AddHost("", "h1", (), {}, 0, 1, 0, 1.0))
    keeping.do(c.HostUp("h1", "i1", HostFacts(1, 1, 1, 0, __version__, "3.11", ""), 1.0))
    keeping.do(c.SubmitJob("", JobSpec(kind="command", argv=("true",)), 1.0))
    keeping.do(c.AssignTasks(host="h1", incarnation="i1", term=1, tasks=((1, 0, 1),), reason="", at=1.0))
    keeping.do(c.ExtendLeases("h1", "i1", (((1, 0, 1), 5 * GRACE_S),), 1.0))
    await keeping.put(b"uploaded just before the outage")
    keeping.do(c.HostSuspect("h1", "i1", "silent", 1.0))
    await keeping.round()
    clock.now += 5 * GRACE_S
    assert await keeping.round() == (0, 0)
    keeping.do(c.HostLost("h1", "i1", "silent", 1.0))
    await keeping.round()
    assert await keeping.round() == (0, 1)


async def test_a_job_that_was_forgotten_names_nothing(keeping: Keeping, clock: Clock) -> None:
    """Its arguments go with it."""
    digest = await keeping.put(b"function")
    keeping.do(c.SubmitJob("", function(digest), 1.0))
    keeping.do(c.CancelJobs("", (1,), 2.0))
    for _ in range(2):
        assert await keeping.round() == (0, 0)
        clock.now += 2 * GRACE_S
    keeping.do(c.ForgetJobs((1,), 3.0))
    assert await keeping.round() == (0, 0)
    clock.now += 2 * GRACE_S
    assert await keeping.round() == (0, 1)


async def test_a_scan_covers_changed_jobs_only_and_does_not_block_the_event_loop(
    keeping: Keeping, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not what is there: a walk over all that is finished was half a second on busy cores, and an election."""
    digests = [hashlib.sha256(bytes([number])).hexdigest() for number in range(3)]
    seen: list[int] = []

    def blobs_of_job(job: Job) -> Iterator[str]:
        seen.append(job.id)
        return new_cluster.blobs_of_job(job)

    monkeypatch.setattr("depalma.master.blobs.references.blobs_of_job", blobs_of_job)
    referenced = keeping.upkeep.referenced

    async def look() -> tuple[set[str], list[int]]:
        seen.clear()
        referenced.changed(keeping.machine.drain_changes().jobs)
        return await referenced.scan(), list(seen)

    for digest in digests:
        keeping.do(c.SubmitJob("", function(digest), 1.0))
    assert await look() == (set(digests), [1, 2, 3])
    assert await look() == (set(digests), [])
    keeping.do(c.CancelJobs("", (2,), 2.0))
    assert await look() == (set(digests), [2])
    keeping.do(c.ForgetJobs((2,), 3.0))
    assert await look() == ({digests[0], digests[2]}, [])
    restored = ClusterStateMachine()
    restored.restore(keeping.machine.snapshot())
    keeping.machine = restored
    assert await look() == ({digests[0], digests[2]}, [1, 3])

    results = 10 * references._AT_ONCE
    keeping.do(c.SubmitJob("", JobSpec(kind="command", argv=("true",), count=results), 4.0))
    keeping.machine.state.jobs[4].done._results += [None] * results  # what tasks without a result leave
    referenced.changed({4})
    looking, turns = asyncio.ensure_future(referenced.scan()), 0
    while not looking.done():
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 10


async def test_a_reference_that_the_incremental_scan_missed_protects_its_blob(
    keeping: Keeping, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    """What is removed is gone for good, so everything is looked at before."""
    digest = await keeping.put(b"function")
    keeping.do(c.SubmitJob("", function(digest), 1.0))
    keeping.machine.drain_changes()  # nobody is told
    await keeping.round()
    clock.now += 2 * GRACE_S
    assert await keeping.round() == (0, 0)
    assert keeping.blobs.has(digest)
    assert f"blob {digest} is referenced, but the scan missed it" in caplog.text


async def test_a_blob_that_goes_is_forgotten_in_memory(keeping: Keeping, clock: Clock) -> None:
    """Or it would be served, and counted, although it is on no disk."""
    digest = await keeping.put(b"read and gone")
    assert await keeping.blobs.read(digest) == b"read and gone"
    await keeping.round()
    clock.now += 2 * GRACE_S
    await keeping.round()

    with pytest.raises(Exception, match="no reachable master has blob"):
        await keeping.blobs.read(digest)
    with pytest.raises(Exception, match="no reachable master has blob"):
        await keeping.blobs.ensure_majority(digest)


async def test_a_missing_blob_is_logged_once(keeping: Keeping, caplog: pytest.LogCaptureFixture) -> None:
    """And looked for again in each round."""
    keeping.add_code(hashlib.sha256(b"gone").hexdigest())
    for _ in range(3):
        assert await keeping.round() == (0, 0)
    assert [record.message for record in caplog.records if "references a missing blob" in record.message] != []
    assert sum("references a missing blob" in record.message for record in caplog.records) == 1


async def test_time_without_a_leader_does_not_count(keeping: Keeping, clock: Clock) -> None:
    """An agent uploads a result, and its report waits until somebody leads again."""
    digest = await keeping.put(b"a result")
    await keeping.round()
    clock.now += GRACE_S - 1
    keeping.newest = None
    await keeping.round()
    keeping.newest = 0
    clock.now += 2
    assert await keeping.round() == (0, 0)
    clock.now += GRACE_S - 1
    assert await keeping.round() == (0, 0)
    clock.now += 2
    assert await keeping.round() == (0, 1)
    assert not keeping.blobs.has(digest)


def opcodes_of_0_6(attached: Attached) -> bytes:
    table = b"DPA1" + msgspec.msgpack.encode([(0, (attached.code, attached.data))])
    return b"B" + len(table).to_bytes(4, "little") + table + b"0"


@pytest.mark.parametrize("form", ["today's", "0.6, inline", "0.6, in a blob"])
async def test_attachments_stay_as_long_as_a_task_may_need_them(keeping: Keeping, clock: Clock, form: str) -> None:
    """Also if the arguments that name them are a blob, and while the job stays open."""
    digests = of_function, *of_calls = [await keeping.put(data) for data in (b"code", b"ok", b"fails", b"waits")]
    is_old, attached = form != "today's", Attached(code=(of_function,))
    data = opcodes_of_0_6(attached) + b"pickle" if is_old else b"pickle"
    pickled = Payload(digest=await keeping.put(data)) if form == "0.6, in a blob" else Payload(inline=data)
    spec = JobSpec(
        kind="function", function_pickle=pickled, attachments=None if is_old else attached, count=0, open=True
    )
    keeping.do(c.SubmitJob("", spec, 1.0))
    for digest in of_calls:
        attached = Attached(data=(digest,))
        packed = items.pack([b"call"], opcodes_of_0_6(attached) if is_old else header([attached]))
        keeping.do(c.AddTasks("", 1, Payload(digest=await keeping.put(packed)), 1, 1.0))
    keeping.do(c.AddHost("", "h1", (), {}, 0, 2, 0, 1.0))
    keeping.do(c.HostUp("h1", "life", HostFacts(2, 2, 1 << 30, 0, __version__, "3.11", ""), 1.0))
    keeping.do(c.AssignTasks(1, "h1", "life", ((1, 0, 1), (1, 1, 1)), 2.0, ""))

    async def kept() -> list[bool]:
        await keeping.round()
        clock.now += GRACE_S + 1
        await keeping.round()
        return [keeping.blobs.has(digest) for digest in digests]

    assert await kept() == [True] * 4
    keeping.do(c.FinishTasks("h1", "life", (Report(1, 0, 1, "succeeded"), Report(1, 1, 1, "failed")), 3.0))
    assert await kept() == [True, False, True, True]
    keeping.do(c.CancelJobs("", (1,), 4.0, "ann"))
    assert await kept() == [True, False, True, True]
    keeping.do(c.RetryJobs("", (1,), 5.0, "ann", cancelled=True))
    keeping.do(c.AssignTasks(1, "h1", "life", ((1, 1, 2), (1, 2, 1)), 6.0, ""))
    keeping.do(c.FinishTasks("h1", "life", (Report(1, 1, 2, "succeeded"), Report(1, 2, 1, "succeeded")), 7.0))
    assert await kept() == [False] * 4


def succeed(keeping: Keeping, spec: JobSpec, result: Payload | None = None) -> None:
    """Runs the first job of a cluster, which has one task."""
    keeping.do(c.SubmitJob("", spec, 1.0))
    keeping.do(c.AddHost("", "h1", (), {}, 0, 2, 0, 1.0))
    keeping.do(c.HostUp("h1", "life", HostFacts(2, 2, 1 << 30, 0, __version__, "3.11", ""), 1.0))
    keeping.do(c.AssignTasks(1, "h1", "life", ((1, spec.first_index, 1),), 2.0, ""))
    keeping.do(c.FinishTasks("h1", "life", (Report(1, spec.first_index, 1, "succeeded", result=result),), 3.0))


async def test_a_job_that_can_only_be_copied_keeps_its_code_but_not_its_data(keeping: Keeping) -> None:
    code, data = await keeping.put(b"code"), await keeping.put(b"data")
    attached = Attached(code=(code,), data=(data,))
    succeed(keeping, JobSpec(kind="function", function_pickle=Payload(inline=b"pickle"), attachments=attached))

    await keeping.round()

    assert await keeping.upkeep.referenced.scan() == {code}


async def test_a_kept_job_keeps_its_data_too(keeping: Keeping, clock: Clock) -> None:
    data = await keeping.put(b"data")
    spec = JobSpec(
        kind="function", function_pickle=Payload(inline=b"pickle"), attachments=Attached(data=(data,)), keep=True
    )
    succeed(keeping, spec)

    await keeping.round()
    clock.now += GRACE_S + 1
    await keeping.round()

    assert keeping.blobs.has(data)
    assert await keeping.upkeep.referenced.scan_all() == {data}


async def test_a_blob_outlasts_the_long_upload_of_another_one_of_its_job(keeping: Keeping, clock: Clock) -> None:
    await keeping.put(b"sent first")
    await keeping.round()
    manifest = manifest_of(b"slow")
    await keeping.blobs.uploads.begin(manifest, Sender("", None, ""))

    clock.now += 10 * GRACE_S
    await keeping.blobs.uploads.write(manifest.digest, "", [0], b"slow")
    assert await keeping.round() == (0, 0)

    clock.now += 10 * GRACE_S
    assert await keeping.round() == (0, 1)


async def test_a_backup_waits_for_a_copy_that_is_under_way(keeping: Keeping) -> None:
    files, manifest = keeping.blobs.store.chunked, Manifest.of([(chunk_hash(b"abc"), 3)])
    keeping.do(c.SubmitJob("", JobSpec(kind="command", argv=("cat",), stdin=manifest.payload), 1.0))
    keeping.upkeep.referenced.changed(keeping.machine.drain_changes().jobs)
    await files.begin(manifest)

    async def copy() -> None:
        await files.write(manifest.digest, [0], b"abc")
        await files.finish(manifest.digest)

    keeping.blobs.tasks.start(manifest.digest, copy)
    await keeping.upkeep.finish_copies()

    assert keeping.blobs.has(manifest.digest)
