"""What a task leaves above its scratch directory is found, and never reaches the next task."""

import os
from pathlib import Path

import pytest

from depalma.agent.directory.agent_directory import opened_directory
from depalma.agent.monitor import attempt_packages, stray_files
from depalma.agent.monitor.image_roots import ROOT_SUFFIX
from depalma.model.attempts.in_task import COPY_SUFFIX


@pytest.fixture
def parent(tmp_path: Path) -> Path:
    (tmp_path / "trash").mkdir()
    Path(stray_files.scratch_in(f"{tmp_path}/3")).mkdir(parents=True)
    return tmp_path / "3"


def clear(parent: Path, *, keeps: bool = True) -> str:
    return stray_files.clear(str(parent), str(parent.with_name("trash")), keeps=keeps)


def test_the_agents_own_directories_are_no_strays(parent):
    for suffix in (ROOT_SUFFIX, f"{ROOT_SUFFIX}.{'0a' * 8}", attempt_packages.SUFFIX, COPY_SUFFIX):
        os.mkdir(stray_files.scratch_in(str(parent)) + suffix)
    assert clear(parent) == ""
    (parent / "task.csv").touch()
    assert stray_files.strays(str(parent)) == stray_files.strays(str(parent)) == ["task.csv"]


@pytest.mark.parametrize("keeps", [True, False])
def test_strays_are_blamed_once_and_kept_for_their_task(parent, keeps):
    (parent / "results").mkdir()
    (parent / "results/score").write_text("1")
    assert ": ../results;" in clear(parent, keeps=keeps)
    assert (clear(parent), os.listdir(parent)) == ("", ["task"])
    assert (parent / "task/above-scratch/results/score").exists() == keeps


def test_a_link_in_place_of_the_parent_is_not_followed(parent, tmp_path):
    parent.rename(tmp_path / "elsewhere")
    (tmp_path / "elsewhere/precious").touch()
    parent.symlink_to("elsewhere")
    with opened_directory(str(tmp_path)) as top, pytest.raises(NotADirectoryError), opened_directory(f"{top}/3/task"):
        pass
    assert (clear(parent), os.listdir(parent)) == ("", [])
    assert (tmp_path / "elsewhere/precious").exists()
