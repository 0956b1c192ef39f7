"""The paths that a task with `reuse` reads where they are, and the stamps by which they count. [pure]

A *stamp* is a hash of the names, sizes and times below a path. Hosts make them (agent/seals/stamping.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import batched
from typing import NamedTuple

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_rows import row_in
from depalma.model.submission.map_template import filled

#: A stamp begins with the hash of the files. That of their real names follows, which hosts do not compare, since a
#: file server may have the disk behind a link. But a link that is pointed at a file of equal size and time changes it.
_OF_FILES_BYTES, _OF_NAMES_BYTES = 8, 4
STAMP_BYTES = _OF_FILES_BYTES + _OF_NAMES_BYTES
#: Stands for a path whose directory was not there, or that no host has looked at.
NO_STAMP = bytes(STAMP_BYTES)
#: That of a path which its directory lacks. A task may test for such a file, so its absence counts.
ABSENT = b"\1" * STAMP_BYTES
#: How long a host may take. A file server lists some thousand files a second.
STAMP_WITHIN_S = 600.0


class ReadPath(NamedTuple):
    """One path of `--reads`, or a shared Python."""

    path: bytes  #: empty = the task's cell in a table is empty, so it reads nothing there
    is_python: bool = False

    @property
    def text(self) -> str:
        """How messages name it."""
        return f"the {'Python' if self.is_python else 'path'} {self.path.decode(errors='backslashreplace')}"


def shared_python(spec: JobSpec) -> str:
    """Returns the path of a job's interpreter, if the hosts share it."""
    return spec.project.interpreter if spec.project is not None and spec.image is None else ""


def stamps_bytes(spec: JobSpec) -> int:
    """Returns the size of the stamps of each task; 0 if the job has none."""
    return STAMP_BYTES * (len(spec.reads) + bool(shared_python(spec))) if spec.reuse else 0


def read_paths(spec: JobSpec, argument: bytes | None) -> list[ReadPath]:
    """Returns the paths of the task with this argument. All tasks of a job have the same number."""
    texts = spec.reads
    if argument is not None and spec.kind == "command":
        columns = spec.columns or Columns()
        row, _ = row_in(columns, argument.decode(errors="surrogateescape"))
        texts = tuple(filled(text, row, 0, columns.names) for text in texts)
    paths = [ReadPath(text.encode(errors="surrogateescape")) for text in texts]
    return [*paths, ReadPath(python.encode(), is_python=True)] if (python := shared_python(spec)) else paths


def stamp_of(files_hash: bytes, names_hash: bytes) -> bytes:
    """Returns the stamp for the hashes that a host has made."""
    return files_hash[:_OF_FILES_BYTES] + names_hash[:_OF_NAMES_BYTES] or ABSENT


def split_stamps(stamps: bytes) -> list[bytes]:
    """Returns the stamps of a task, one for each of its paths."""
    return [bytes(one) for one in batched(stamps, STAMP_BYTES, strict=True)]


def reads_problem(paths: Sequence[ReadPath], stamps: bytes, now: Sequence[bytes], *, has_run: bool) -> str:
    """Returns why a task whose key has these `stamps` fails on a host that finds those of `now`; empty if not."""
    for path, stamp, found in zip(paths, split_stamps(stamps or NO_STAMP * len(paths)), now, strict=True):
        if not path.path:
            continue
        if not path.path.startswith(b"/"):
            return f"{path.text} of --reads is not absolute, or names no column; to send a task a file, use --input"
        if found == NO_STAMP or (found == ABSENT and stamp not in (ABSENT, NO_STAMP) and not has_run):
            return f"{path.text} does not exist on this host, or is hidden from its tasks"
        if stamp != NO_STAMP and stamp[:_OF_FILES_BYTES] != found[:_OF_FILES_BYTES]:
            when = "changed while the task ran" if has_run else "changed since the task was compared, or differs here"
            return f"{path.text} has {when}; a retry needs the old files, so submit the job again, as with --like"
    return ""
