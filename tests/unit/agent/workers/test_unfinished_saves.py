"""The wait for a function's saving threads sees writes through a map, and reads little of a large one."""

import mmap
import re
from pathlib import Path

from depalma.agent.workers import unfinished_saves


def bytes_read():
    return int(re.search(r"rchar: (\d+)", Path("/proc/self/io").read_text())[1])


def test_a_look_at_a_large_map_reads_little_and_sees_a_write(tmp_path):
    with (tmp_path / "state").open("wb+") as file:
        file.truncate(2 << 30)
        state = mmap.mmap(file.fileno(), 0)
    with state:
        middle = slice(1 << 30, (1 << 30) + 3)
        state[middle] = b"old"  # Only the first write to a page changes the file's time.
        before = bytes_read()
        marks = unfinished_saves._marks_of_change(str(tmp_path))
        assert bytes_read() - before < 32 << 20
        assert unfinished_saves._marks_of_change(str(tmp_path)) == marks
        state[middle] = b"new"
        assert unfinished_saves._marks_of_change(str(tmp_path)) != marks
