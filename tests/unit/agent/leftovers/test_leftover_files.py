"""Files that tasks leave, and output beyond its limit, on a real disk."""

from __future__ import annotations

import os
import random
import re
from pathlib import Path

import pytest

from depalma.agent.directory.agent_directory import OutputFiles
from depalma.agent.leftovers import leftover_files
from depalma.agent.leftovers.retention import OutputRetention
from depalma.agent.monitor.output_limit import shorten
from depalma.model.data.working_directory import LEFT_BYTES


@pytest.mark.parametrize("holes", [True, False])
@pytest.mark.parametrize("limit", [200, 1001, 3_000_000])
def test_beginning_and_end_are_kept_and_the_rest_is_counted(tmp_path: Path, limit: int, holes: bool) -> None:
    rng, path, written = random.Random(limit), tmp_path / "out", b""
    with path.open("ab", buffering=0) as file:
        for size in (limit, 1, 950, 6_000_000, 7):
            written += (data := rng.randbytes(size))
            file.write(data)
            shorten(str(path), limit, running=holes)
            assert path.stat().st_blocks * 512 < limit + 3_300_000
    shorten(str(path), limit)
    beginning, missing, end = re.split(rb"\n\[depalma: (\d+) bytes are missing.*\n", path.read_bytes())
    assert path.stat().st_size == limit
    assert (beginning, end) == (written[: len(beginning)], written[-len(end) :])
    assert len(beginning) + int(missing) + len(end) == len(written)


def test_the_oldest_and_the_oversized_make_way_and_output_stays(tmp_path: Path) -> None:
    output = OutputFiles(tmp_path)
    directories = [leftover_files.directory_of(output.root, (1, task, 1)) for task in range(3)]
    for number, size in enumerate((600_000, 600_000, 2_000_000)):
        (tmp_path / "scratch").mkdir(exist_ok=True)
        (tmp_path / "scratch/a").write_bytes(os.urandom(size))
        os.utime(tmp_path / "scratch/a", (0, 0))  # as `tar` leaves it: what counts is when the task ended
        leftover_files.keep(str(tmp_path / "scratch"), directories[number], lambda entry: False)
    OutputRetention(output, 1, 1_000_000, {}).sweep()
    assert all(directory.exists() for directory in directories), "they have only just been offered to their user"
    for directory, age_s in zip(directories, (3605, 3600, 3600), strict=True):
        os.utime(directory, (0, directory.stat().st_mtime - age_s))
    output.final(1, 0, 1, "stdout").write_text("hello")

    OutputRetention(output, 1, 1_000_000, {}).sweep()

    assert sorted(os.listdir(output.root / "1")) == ["0.1.out", "1.1.files"]
    assert leftover_files.read(directories[1], LEFT_BYTES, 0, 0) == (b"", 600_000)
    os.utime(directories[1], (0, 0))
    OutputRetention(output, 1, 1_000_000, {}).sweep()
    with pytest.raises(FileNotFoundError):
        leftover_files.read(directories[1], LEFT_BYTES, 0, 1)


def leave(tmp_path: Path, task: int, names: tuple[str, ...]) -> Path:
    """Returns the directory with the files of an attempt that ended an hour ago, whose job names `model`."""
    directory = leftover_files.directory_of(tmp_path / "output", (1, task, 1))
    (tmp_path / "scratch").mkdir(exist_ok=True)
    for name in names:
        (tmp_path / "scratch" / name).write_text(name * 1000)
    leftover_files.keep(str(tmp_path / "scratch"), directory, lambda entry: False, named={"model"})
    os.utime(directory, (0, directory.stat().st_mtime - 3600))
    return directory


def test_a_named_output_stays_whatever_its_size_until_it_is_too_old(tmp_path: Path) -> None:
    output, directory = OutputFiles(tmp_path), leave(tmp_path, 0, ("litter", "model"))
    OutputRetention(output, 1, 100, {}).sweep()
    assert leftover_files.read(directory, LEFT_BYTES, 0, 99_999) == (b"model" * 1000, 5000)
    OutputRetention(output, 0.01, 100, {}).sweep()
    assert not directory.exists()


def test_on_a_full_disk_named_outputs_go_after_all_other_files(tmp_path: Path) -> None:
    retention = OutputRetention(OutputFiles(tmp_path), 1, 10**9, {})
    older, newer = leave(tmp_path, 0, ("model",)), leave(tmp_path, 1, ("litter",))
    retention.free_disk(newer.exists)
    assert (older.exists(), newer.exists()) == (True, False)
    retention.free_disk(older.exists)
    assert not older.exists()
