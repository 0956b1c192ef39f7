"""What an agent keeps does not grow with the years."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from depalma.agent.blobs.blob_cache import MOST_CACHED, BlobCache
from depalma.agent.code.log_replay import CACHED_CODE_TREES
from depalma.common.files.archive import pack
from depalma.model import JobSpec
from depalma.model.protocols.agents import Assignment
from depalma.model.software.code_tree import CodeEntry
from tests.support.directories import paths_below
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until


async def test_old_code_goes_unless_it_is_used_and_comes_back_when_needed(
    leader: FakeLeader, agent: AgentProcess, tmp_path: Path
) -> None:
    async def add(index: int) -> None:
        (tmp_path / "tool.py").write_text(f"raise SystemExit({100 + index})\n")
        name, kind, data = pack(tmp_path / "tool.py")
        about = {"digest": leader.put(data), "size_bytes": len(data), "added_at": 0.0, "added_by": "test"}
        await leader.code(CodeEntry(index=index, name=name, kind=kind, **about))
        await wait_until(lambda: leader.acknowledged and leader.acknowledged[-1].index == index, "acknowledgement")

    await add(1)
    await add(2)
    leader.job(1, JobSpec(kind="command", argv=(sys.executable, "-m", "tool")), code_index=1)
    leader.job(2, JobSpec(kind="command", argv=("sleep", "600")), code_index=2)
    await leader.assign(Assignment(1, 0, 1, 1), Assignment(2, 0, 1, 1))
    assert (await leader.report((1, 0, 1))).exit_code == 101
    for index in range(3, 4 + CACHED_CODE_TREES):
        await add(index)

    (code,) = (path.parent for path in paths_below(tmp_path) if path.name == "trees")
    await wait_until(lambda: len(os.listdir(code / "store")) == 2 * (CACHED_CODE_TREES + 1), "the end of old archives")
    assert sorted(map(int, os.listdir(code / "trees"))) == [0, 2, *range(4, 4 + CACHED_CODE_TREES)]
    await leader.assign(Assignment(1, 1, 1, 1))
    assert (await leader.report((1, 1, 1))).exit_code == 101


async def test_small_blobs_are_limited_by_number(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They go a few at a time, so that the event loop never stands still for long."""
    monkeypatch.setattr("depalma.agent.blobs.blob_cache._EVICT_FOR_S", -1)
    digests = [f"{number:064}" for number in range(MOST_CACHED + 2)]
    evicted: list[str] = []
    cache = BlobCache(tmp_path, 1 << 30, digests[0].__eq__, evicted.append)
    for number, digest in enumerate(digests):
        (cache.directory / digest).touch()
        os.utime(cache.directory / digest, (number, number))
        cache.note_file(digest)

    cache.evict()
    assert evicted == digests[1:2]
    cache.evict()
    cache.evict()

    assert evicted == digests[1:3]
