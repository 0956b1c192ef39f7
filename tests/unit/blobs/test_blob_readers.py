"""Who may read a blob when its references have gone, or when this master has not seen how they came about."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from depalma import __version__
from depalma.master.api.caller import Caller
from depalma.master.blobs import readers
from depalma.master.blobs.readers import Readers
from depalma.master.state import commands as c
from depalma.model import HostFacts, JobSpec, Payload, Report
from depalma.model.submission.sources import Source, SourceGroup
from tests.unit.blobs.test_blob_upkeep import Keeping

ADA, BOB = (Caller("user", "personal", name=name, others="list") for name in ("ada", "bob"))
READS_ALL_JOBS = Caller("user", "personal", name="eve", others="read")


@pytest.fixture
async def master(tmp_path: Path) -> AsyncIterator[Keeping]:
    master = Keeping(tmp_path)
    for name in ("h1", "h2"):
        master.do(c.AddHost("", name, (), {}, 0, 1, 0, 1.0))
        master.do(c.HostUp(name, name, HostFacts(1, 1, 1, 0, __version__, "3.11", ""), 1.0))
    yield master
    await master.blobs.close()


def start_call(master: Keeping, host: str, *sources: SourceGroup) -> None:
    spec = JobSpec(kind="function", function_pickle=Payload(inline=b"f", size_bytes=1), user="ada", sources=sources)
    job = master.do(c.SubmitJob("", spec, 1.0))
    master.do(c.AssignTasks(1, host, host, ((job, 0, 1),), 1.0))


async def result_of_first_job(master: Keeping) -> str:
    result = Payload(digest=await master.put(b"result"), size_bytes=6)
    start_call(master, "h1")
    master.do(c.FinishTasks("h1", "h1", (Report(1, 0, 1, "succeeded", result=result),), 1.0))
    return result.digest


async def test_the_result_of_a_forgotten_job_is_its_users_until_it_is_deleted(master: Keeping) -> None:
    digest = await result_of_first_job(master)
    job = master.machine.state.jobs.pop(1)
    master.blobs.referenced.changed([1], [job])

    await master.round()
    assert [await master.blobs.readers.may_read(user, digest) for user in (ADA, BOB)] == [True, False]

    master.blobs.drop(digest)
    await master.round()
    assert not master.blobs.referenced.owners(digest)


async def test_a_new_leader_lets_a_host_read_the_results_that_are_its_arguments(master: Keeping) -> None:
    digest = await result_of_first_job(master)
    start_call(master, "h2", SourceGroup(0, 1, (Source(0, 1, 0),)))
    master.blobs.referenced.changed([1, 2])

    assert [await master.blobs.readers.is_needed_by(host, digest) for host in ("h1", "h2", "")] == [False, True, False]


async def test_the_latest_receipts_outlive_a_torn_file_which_stays_small(
    master: Keeping, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readers, "MOST_RECEIPTS", 3)
    (tmp_path / "receipts").write_bytes(b"\0\xff12")
    digests = [f"{number:064x}" for number in range(20)]

    for digest in digests:
        await master.blobs.readers.note_upload(ADA, digest)
        assert Readers(master.blobs, master.blobs.referenced).is_known_reader(ADA, digest)

    assert [digest for digest in digests if master.blobs.readers.is_known_reader(ADA, digest)] == digests[-3:]
    assert len((tmp_path / "receipts").read_bytes().split()) <= 6
