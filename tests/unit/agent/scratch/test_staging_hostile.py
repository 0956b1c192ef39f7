"""Output files of a task that means harm to its agent: what it leaves is packed or refused, and soon."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from depalma.agent.scratch.staging import StagingDirectory
from depalma.common.files import task_files
from depalma.errors import ArchiveError
from depalma.model.data.working_directory import DirectoryReport
from tests.support.directories import output_members


@pytest.fixture
def done(tmp_path: Path) -> Path:
    """The scratch directory of attempt 1.0.1, which has ended."""
    (tmp_path / "blobs/out").mkdir(parents=True)
    StagingDirectory(tmp_path)
    directory = tmp_path / "staged/1.0.1.done"
    directory.mkdir()
    return directory


def collect(done: Path, *globs: str) -> Path | None:
    aside = done.rename(done.parent.parent / "aside")
    stage = StagingDirectory(aside.parent)  # which begins empty
    aside.rename(done)
    try:
        return stage.pack_outputs((1, 0, 1), globs)
    finally:
        stage.keep_rest((1, 0, 1), DirectoryReport())
        stage.remove_rest((1, 0, 1))


def test_a_directory_in_a_directory_a_thousand_times_is_cut_off(done: Path) -> None:
    """It ended the agent, and then the next one that the task was given to."""
    here = os.open(done, os.O_RDONLY)
    for _ in range(1500):
        os.mkdir("a", dir_fd=here)
        below = os.open("a", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)

    with pytest.raises(ArchiveError, match="deeper than 100 directories"):
        collect(done, "a")
    assert not os.listdir(done.parent)


def test_the_holes_of_a_huge_file_are_not_read(done: Path) -> None:
    with open(done / "holes", "wb") as file:
        os.ftruncate(file.fileno(), 1 << 42)
    begin_s = time.thread_time()

    task_files.unpack(collect(done, "holes"), done)

    assert (done / "holes").stat().st_size == 1 << 42
    assert time.thread_time() - begin_s < 2.0


def test_a_pattern_that_can_match_in_many_ways_is_no_work(done: Path) -> None:
    path = done
    for _ in range(30):
        path /= "a"
    path.mkdir(parents=True)
    begin_s = time.thread_time()

    assert output_members(done, ["**/a/" * 12 + "b"]) == []

    assert time.thread_time() - begin_s < 2.0


LOCKED_FILES = """
import os, pathlib, tempfile
from depalma.agent.scratch.checkpoint_directory import CheckpointDirectory
from depalma.agent.scratch.staging import StagingDirectory
from depalma.common.files import task_files

if os.getuid() == 0:  # Root can read everything.
    os.setuid(65534)
with tempfile.TemporaryDirectory(dir="/tmp") as name:
    root = pathlib.Path(name)
    staging = StagingDirectory(root)
    file = staging.ended((1, 0, 1)) / "state/locked/model"
    file.parent.mkdir(parents=True)
    file.write_text("weights")
    checkpoint = CheckpointDirectory(str(file.parents[2]), "state")
    for way in ("outputs", "checkpoint"):
        file.chmod(0)
        file.parent.chmod(0)
        if way == "outputs":
            archive = staging.pack_outputs((1, 0, 1), ("state",))
        else:
            checkpoint.pack(checkpoint.survey(), {}, archive, known={})
        task_files.unpack(archive, root / way)
        print(next((root / way).rglob("model")).read_text())
"""


def test_files_that_a_task_has_made_unreadable_are_packed() -> None:
    done = subprocess.run([sys.executable, "-c", LOCKED_FILES], capture_output=True, text=True, check=False)

    assert done.stdout == "weights\nweights\n", done.stderr
