"""Which environments stay, and how they are named."""

from __future__ import annotations

import hashlib
import os
import platform
from pathlib import Path

import pytest

from depalma.agent.code.code_directory import CodeDirectory
from depalma.agent.code.environments import Environments
from depalma.model.software.code_tree import CodeEntry


@pytest.fixture
def folder(tmp_path: Path) -> CodeDirectory:
    return CodeDirectory(tmp_path)


def tree(*needs: str) -> dict[str, CodeEntry]:
    fields = {"kind": "module", "digest": "d", "size_bytes": 1, "added_at": 0.0, "added_by": "x"}
    return {each: CodeEntry(index=n, name=each, requirements=each, **fields) for n, each in enumerate(needs, 1)}


def made(directory: CodeDirectory, *needs: str, used_s: float) -> Path:
    """Leaves an environment as an agent of 0.7 did."""
    name = hashlib.sha256("\n".join([f"CPython {platform.python_version()}", *needs]).encode()).hexdigest()[:32]
    mark = directory.root / "envs" / name / ".complete"
    mark.parent.mkdir(parents=True)
    mark.touch()
    os.utime(mark, (used_s, used_s))
    return mark.parent


def environments(directory: CodeDirectory, keep: int) -> Environments:
    return Environments(directory, None, None, None, keep)  # type: ignore[arg-type]  # nothing is installed


def test_the_latest_used_stay_and_those_in_use(folder: CodeDirectory) -> None:
    paths = [made(folder, f"needs {n}", used_s=float(n)) for n in range(6)]
    kept = environments(folder, 2)

    assert kept.evict({paths[1]}) == {paths[0], paths[2], paths[3]}
    assert set((folder.root / "envs").iterdir()) == {paths[1], paths[4], paths[5]}
    assert kept.evict(()) == {paths[1]}
    assert kept.evict(()) == set()


def test_what_was_not_finished_is_removed_at_the_start(folder: CodeDirectory) -> None:
    good = made(folder, "a", used_s=1.0)
    (folder.root / "envs" / ("0" * 32) / "bin").mkdir(parents=True)

    environments(folder, 1)

    assert list((folder.root / "envs").iterdir()) == [good]


def test_equal_requirements_are_one_environment(folder: CodeDirectory) -> None:
    path = environments(folder, 1).path

    assert path(tree("a", "b")) == path(tree("b", "a"))
    assert len({path(tree(*needs)) for needs in ((), ("a",), ("b",), ("a", "b"))}) == 4


async def test_an_environment_follows_the_agent_to_a_new_release(folder: CodeDirectory) -> None:
    site = made(folder, "a", used_s=1.0) / "lib/python3.11/site-packages"
    site.mkdir(parents=True)
    (site / "zz_depalma.pth").write_text("/a/release/that/was/removed\n")

    await environments(folder, 1).have(tree("a"))

    assert any(Path(line, "depalma").is_dir() for line in (site / "zz_depalma.pth").read_text().splitlines())
