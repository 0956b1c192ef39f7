"""The blobs of an agent follow it to another directory, or are named."""

import errno
import os
import shutil
from unittest.mock import Mock

import pytest

from depalma.agent.blobs.note_files import NoteFiles
from depalma.agent.directory.agent_directory import lock_directory
from depalma.deploy.agent_data import take_over
from depalma.model.data.checkpoints import CommitNote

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


def test_the_blobs_of_a_master_in_the_same_directory_stay(former, tmp_path):
    (former / "blobs/ab").mkdir()
    (former / "blobs/ab/cd").write_text("of the master")
    assert take_over([former], tmp_path / "new") == ""
    assert (former / "blobs/ab/cd").read_text() == "of the master"
    assert files_in(tmp_path / "new").keys() == set(FILES)


def test_a_relative_link_to_the_blobs_is_followed(former, tmp_path):
    (former / "blobs").rename(tmp_path / "elsewhere")
    (former / "blobs").symlink_to("../elsewhere")
    assert take_over([former], tmp_path / "one/level/deeper") == ""
    assert files_in(tmp_path / "one/level/deeper") == dict.fromkeys(FILES, "whole")


def test_the_original_of_a_copy_stays(former, tmp_path):
    shutil.copytree(former, tmp_path / "new")
    assert take_over([former], tmp_path / "new") == ""
    assert files_in(former) == files_in(tmp_path / "new") == dict.fromkeys(FILES, "whole")


@pytest.mark.parametrize("cut", ["a", "a.manifest"])
@pytest.mark.parametrize("is_on_another_disk", [False, True])
def test_a_copy_that_was_cut_short_never_wins(former, tmp_path, monkeypatch, cut, is_on_another_disk):
    new = shutil.copytree(former, tmp_path / "new")
    (new / "blobs/cache" / cut).write_text("wh")
    if is_on_another_disk:
        monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EXDEV, "Invalid cross-device link")))
    assert take_over([new], former) == ""
    assert bool(take_over([former], new)) == is_on_another_disk
    assert files_in(former if is_on_another_disk else new) == dict.fromkeys(FILES, "whole")


@pytest.mark.parametrize("shares_cache", [False, True])
async def test_a_restore_finds_the_same_checkpoints_in_the_new_directory(tmp_path, shares_cache):
    caches = [tmp_path / name / "blobs/cache" for name in ("former", "new")]
    caches[0].mkdir(parents=True)
    if shares_cache:
        caches[1].parent.mkdir(parents=True)
        caches[1].symlink_to(caches[0])
    small, evicted = (CommitNote(1, task, "i", 4, str(task) * 64, 1, 0.0, 1) for task in (1, 2))
    (caches[0] / small.digest).write_bytes(bytes(1))
    for note in (small, evicted):
        await NoteFiles(caches[0]).add(note)

    assert take_over([tmp_path / "former"], tmp_path / "new") == ""

    found = NoteFiles(caches[1])
    assert (list(found), found.of_evicted()) == ([small], [evicted])
