"""The paths that a task with `reuse` reads where they are, and the stamps by which they count. [pure]

A *stamp* is a hash of the names, sizes and times below a path. Hosts make them (agent/seals/stamping.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import NamedTuple

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_rows import row_in
from depalma.model.submission.map_template import filled

STAMP_BYTES = 8
#: Stands for a path that was not there, or that no host has looked at.
NO_STAMP = bytes(STAMP_BYTES)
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
        row, _ = row_in(spec.columns or Columns(), argument.decode(errors="surrogateescape"))
        texts = tuple(filled(text, row, 0) for text in texts)
    paths = [ReadPath(text.encode(errors="surrogateescape")) for text in texts]
    return [*paths, ReadPath(python.encode(), is_python=True)] if (python := shared_python(spec)) else paths


def split_stamps(stamps: bytes) -> list[bytes]:
    """Returns the stamps of a task, one for each of its paths."""
    return [bytes(one) for one in batched(stamps, STAMP_BYTES, strict=True)]


def reads_problem(paths: Sequence[ReadPath], stamps: bytes, now: Mapping[ReadPath, bytes], *, has_run: bool) -> str:
    """Returns why a task whose key has these `stamps` fails on a host that finds those of `now`; empty if not."""
    for path, stamp in zip(paths, split_stamps(stamps or NO_STAMP * len(paths)), strict=True):
        if not path.path:
            continue
        if not path.path.startswith(b"/"):
            return f"{path.text} of --reads is not absolute; to send a task its own file, use --input {{}}"
        if now[path] == NO_STAMP:
            return f"{path.text} does not exist on this host, or is hidden from its tasks"
        if stamp not in (NO_STAMP, now[path]):
            when = "changed while the task ran" if has_run else "changed since the task was compared, or differs here"
            return f"{path.text} has {when}; submit the job again once its files stay as they are"
    return ""
