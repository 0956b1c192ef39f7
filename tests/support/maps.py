"""Jobs as `depalmactl map` and the leader make them, without either."""

from __future__ import annotations

from collections.abc import Sequence

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_rows import Row, argument_of
from depalma.model.submission.task_parameters import parameters_and_name
from depalma.model.submission.typed_commands import argv_of


def map_job(command: str | Sequence[str], width: int = 1, headings: Sequence[str] = ()) -> JobSpec:
    """Returns a map of a shell line or of words, for rows of this width."""
    columns = Columns(count=width, names=tuple(headings), in_rows=width > 1)
    if isinstance(command, str):
        return JobSpec(kind="command", line=command, columns=columns)
    return JobSpec(kind="command", argv=tuple(command), columns=columns)


def map_task(command: str | Sequence[str], row: Row, headings: Sequence[str] = ()) -> tuple[JobSpec, str]:
    """Returns a map, and the argument of its task with these values."""
    job = map_job(command, len(row), headings)
    return job, argument_of(job.columns or Columns(), row)


def task_argv(command: str | Sequence[str], *row: str, index: int = 0) -> list[str]:
    """Returns what the task of a map with these values runs."""
    return argv_of(*map_task(command, row), index)


def parameters_of(spec: JobSpec, argument: str) -> dict[str, str]:
    return parameters_and_name(spec, argument)[0]
