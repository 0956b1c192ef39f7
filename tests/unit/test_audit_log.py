"""The files of the audit log: searched, kept for a year, and mended after damage and a full disk."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from depalma.master.audit.files import BLOCK_VERSIONS, AuditFiles
from depalma.master.audit.log import AuditArchive, AuditQuery
from depalma.master.state.audit import AuditEntry
from tests.support.other_masters import OtherMasters

NOW = time.time()


@pytest.fixture(autouse=True)
def small_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.master.audit.files.BALLAST_BYTES", 0)


@pytest.fixture
async def other(tmp_path: Path) -> AsyncIterator[AuditArchive]:
    yield (made := AuditArchive(tmp_path / "other", OtherMasters({})))
    await made.close()


@pytest.fixture
async def own(tmp_path: Path, other: AuditArchive) -> AsyncIterator[AuditArchive]:
    yield (made := AuditArchive(tmp_path / "own", OtherMasters({"m2": other})))
    await made.close()


def entry(index: int, days_ago: float = 0, user: str = "ann") -> AuditEntry:
    return AuditEntry(index, NOW - days_ago * 86_400, user, True, "t", "10.0.0.1", "job.submit", "1", "")


async def found(archive: AuditArchive, **query: Any) -> tuple[list[int], str]:
    pages = [await archive.search(AuditQuery(**query))]
    while pages[-1].next is not None:
        pages.append(await archive.search(AuditQuery(**query, after=pages[-1].next)))
    return [each.index for page in pages for each in page.entries], " ".join(pages[-1].notes)


async def test_pages_have_each_wanted_entry_once_whether_written_or_not(own: AuditArchive) -> None:
    rng = random.Random(1)
    indices = sorted({*rng.sample(range(1, 50 * BLOCK_VERSIONS), 300), 32 * BLOCK_VERSIONS - 1, 32 * BLOCK_VERSIONS})
    entries = [entry(index, rng.uniform(0, 9), rng.choice(["ann", "bob"])) for index in indices]
    own.take(entries[:250])
    await own.write()
    own.take(entries[100:])  # as after a crash
    for _ in range(20):
        since, user = NOW - rng.uniform(0, 12) * 86_400, rng.choice([None, "ann", "eve"])
        wanted = [each.index for each in entries if each.at >= since and user in (None, each.person)]
        query = {"since": since, "person": user, "action": "submit", "limit": rng.choice([7, 1000])}
        assert await found(own, **query) == (wanted, "")
        assert await found(own, **query, newest_first=True) == (wanted[::-1], "")


async def test_a_year_is_kept_and_what_is_missing_or_damaged_is_fetched(
    own: AuditArchive, other: AuditArchive, tmp_path: Path
) -> None:
    entries = [entry(1, 367), entry(5000, 365), entry(5001), entry(9000)]
    other.take(entries)
    own.take(entries[:2], restored=True)
    await own.write()
    assert "still comparing" in (await found(own))[1]
    assert await own.compare()
    assert await found(own) == ([5000, 5001, 9000], "")

    (file,) = (tmp_path / "own").glob("1-*")
    file.write_bytes(file.read_bytes()[:-1])
    indices, notes = await found(own)
    assert (indices, "their file is damaged" in notes) == ([9000], True)
    assert await own.compare()
    assert await found(own) == ([5000, 5001, 9000], "")


async def test_a_full_disk_loses_nothing(own: AuditArchive, tmp_path: Path) -> None:
    await found(own)
    (tmp_path / "own" / "new").symlink_to("/dev/full")
    own.take([entry(1)])
    await own.write()
    indices, notes = await found(own)
    assert (indices, "No space left" in notes) == ([1], True)
    (tmp_path / "own" / "new").unlink()
    await own.write()
    assert await found(own) == ([1], "")
    assert AuditFiles(tmp_path / "own").read(0) == [entry(1)]
