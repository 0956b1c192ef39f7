"""Lists and reads the files in the scratch directory of a running attempt, and changes nothing there. Blocks."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack

import msgspec
from msgspec.structs import replace

from depalma.agent.directory import scratch_walk
from depalma.agent.directory.agent_directory import opened_directory
from depalma.agent.directory.untrusted_files import open_regular
from depalma.agent.leftovers import leftover_files
from depalma.agent.monitor import mounts
from depalma.common.files import task_files
from depalma.common.files.walker import Found
from depalma.model.data.working_directory import LeftoverFile

#: The list has to fit into one answer, because a second look would find other files.
_INDEX_BYTES = 1_000_000


def index(scratch: str, globs: Sequence[str], was_given: Callable[[Found], bool], former_path: str) -> bytes:
    """Returns the JSON list of the new and changed files, those that `globs` name first. Errors: OSError."""
    entries = list(scratch_walk.walk(scratch, _real_path(scratch)))
    outputs = task_files.Outputs(scratch, entries, former_path, was_given)
    outputs.add_matching(globs)
    parents = {found.name.rpartition("/")[0] for found in entries}
    files = [found for found in entries if found.name not in parents]
    files = [found for found in files if not (found.is_special or was_given(found) or leftover_files.is_ours(found))]
    listed: list[LeftoverFile] = []
    room_bytes = _INDEX_BYTES
    for found in sorted(files, key=lambda found: found.name not in outputs.members):
        file = replace(leftover_files.describe(found, former_path), named=found.name in outputs.members)
        room_bytes -= len(msgspec.json.encode(file)) + 1
        if room_bytes < 0:
            problem = f"{len(files) - len(listed)} files beyond the first {len(listed)}; rsync can fetch any number"
            listed.append(LeftoverFile("*", problem=problem, named=file.named))
            break
        listed.append(file)
    return msgspec.json.encode(listed)


def read(scratch: str, name: str, offset: int, limit_bytes: int) -> tuple[bytes, os.stat_result]:
    """Returns a part of a file, and its status before the read. Follows no link. Errors: OSError."""
    *directories, last = parts = name.split("/")
    if "\0" in name or not {"", ".", ".."}.isdisjoint(parts):
        raise OSError("that is not a path inside the scratch directory")
    top = _real_path(scratch)
    if any(mounts.begins_at("/".join([top, *parts[:depth]])) for depth in range(len(parts) + 1)):
        raise OSError("it is on a mount that may hang")
    with ExitStack() as opened:
        here = opened.enter_context(opened_directory(scratch))
        for directory in directories:
            here = opened.enter_context(opened_directory(f"{here}/{directory}"))
        fd = opened.enter_context(open_regular(f"{here}/{last}")).fileno()
        status = os.fstat(fd)
        return os.pread(fd, limit_bytes, min(offset, status.st_size)), status


def _real_path(scratch: str) -> str:
    """Resolves the links above a scratch directory, but not its own name, where the task may have put a link."""
    above, slot = os.path.split(scratch)
    return f"{os.path.realpath(above)}/{slot}"
