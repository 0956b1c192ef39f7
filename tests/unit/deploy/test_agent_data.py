"""The blobs of an agent follow it to another directory, or are named."""

import os

import pytest

from depalma.agent.files.agent_directory import lock_directory
from depalma.deploy.agent_data import left_behind, take_over


@pytest.fixture
def former(tmp_path):
    (tmp_path / "former/blobs/cache").mkdir(parents=True)
    (tmp_path / "former/blobs/cache/a.kept").touch()
    return tmp_path / "former"


def test_blobs_move_to_a_new_directory(former, tmp_path):
    take_over([former], former)
    assert left_behind([former], former) == ""
    take_over([tmp_path / "never used", former], tmp_path / "new/agent")
    assert left_behind([former], tmp_path / "new/agent") == ""
    assert list(tmp_path.rglob("*.kept")) == [tmp_path / "new/agent/blobs/cache/a.kept"]


def test_a_running_agent_keeps_its_blobs(former, tmp_path):
    lock = lock_directory(former, 0)
    take_over([former], tmp_path / "new")
    os.close(lock)
    assert (former / "blobs/cache/a.kept").exists()


def test_durable_blobs_that_cannot_move_are_named(former, tmp_path):
    (tmp_path / "new/blobs").mkdir(parents=True)
    take_over([former], tmp_path / "new")
    assert f"left in {former};" in left_behind([former], tmp_path / "new")
    (former / "blobs/cache/a.kept").unlink()
    assert left_behind([former], tmp_path / "new") == ""
