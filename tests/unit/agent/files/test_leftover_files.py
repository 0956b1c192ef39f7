"""Files that tasks leave, and output beyond its limit, on a real disk."""

from __future__ import annotations

import os
import random
import re
from pathlib import Path

import pytest

from depalma.agent.files import leftover_files
from depalma.agent.files.agent_directory import OutputFiles
from depalma.agent.files.retention import OutputRetention
from depalma.agent.monitor.output_limit import shorten
from depalma.model.working_directory import LEFT_BYTES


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
    os.utime(directories[0], (0, directories[0].stat().st_mtime - 5))
    output.final(1, 0, 1, "stdout").write_text("hello")

    OutputRetention(output, 1, 1_000_000, {}).sweep()

    assert sorted(os.listdir(output.root / "1")) == ["0.1.out", "1.1.files"]
    assert leftover_files.read(directories[1], LEFT_BYTES, 0, 0) == (b"", 600_000)
    os.utime(directories[1], (0, 0))
    OutputRetention(output, 1, 1_000_000, {}).sweep()
    with pytest.raises(FileNotFoundError):
        leftover_files.read(directories[1], LEFT_BYTES, 0, 1)
