"""The blobs of an agent follow it to another directory, or are named."""

import errno
import os

import pytest

from depalma.agent.files.agent_directory import lock_directory
from depalma.deploy.agent_data import take_over

FILES = ("a", "a.manifest", "a.kept")


@pytest.fixture
def former(tmp_path):
    (tmp_path / "former/blobs/cache").mkdir(parents=True)
    for name in FILES:
        (tmp_path / "former/blobs/cache" / name).write_text("whole")
    return tmp_path / "former"


def files_in(directory):
    return {path.name: path.read_text() for path in directory.glob("blobs/cache/*")}


def test_blobs_move_to_a_new_directory(former, tmp_path):
    assert take_over([former], former) == ""
    assert take_over([tmp_path / "never used", former], tmp_path / "new/agent") == ""
    assert (files_in(former), files_in(tmp_path / "new/agent")) == ({}, dict.fromkeys(FILES, "whole"))


def test_a_running_agent_keeps_its_blobs(former, tmp_path):
    lock = lock_directory(former, 0)
    assert take_over([former], tmp_path / "new") == ""
    os.close(lock)
    assert files_in(former).keys() == set(FILES)


@pytest.mark.parametrize("failing_link", range(len(FILES)))
def test_durable_blobs_join_those_of_another_agent_or_are_named(former, tmp_path, monkeypatch, failing_link):
    new, links, link = tmp_path / "new", iter(range(len(FILES))), os.link
    (new / "blobs/cache").mkdir(parents=True)
    (new / "blobs/cache/a").write_text("torn")
    (new / "blobs/cache/b").write_text("its own")

    def link_until_the_disk_is_full(source, target):
        if next(links) == failing_link:
            raise OSError(errno.ENOSPC, "No space left on device")
        link(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "link", link_until_the_disk_is_full)
        assert f"left in {former};" in take_over([former], new)
    assert files_in(former).keys() == set(FILES)
    assert "a.kept" not in files_in(new)

    assert take_over([former], new) == ""
    assert (files_in(former), files_in(new)) == ({}, dict.fromkeys(FILES, "whole") | {"b": "its own"})


@pytest.mark.parametrize("linked", ["blobs", "blobs/cache"])
def test_blobs_that_both_directories_reach_stay(former, tmp_path, linked):
    (tmp_path / "new" / linked).parent.mkdir(parents=True)
    (tmp_path / "new" / linked).symlink_to(former / linked)
    assert take_over([former], tmp_path / "new") == take_over([tmp_path / "new"], former) == ""
    assert files_in(former).keys() == set(FILES)
