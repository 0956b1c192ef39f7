"""What a comparison needs to know of each task, in one form for jobs of the state and of the archive. [pure]"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job
from depalma.state.queries.progress import task_progress
from depalma.state.steps import BATCH

_ALL = slice(None)


class TaskResult(Struct, array_like=True, omit_defaults=True, gc=False):
    """A task with its last values. The archive stores this, so new fields go at the end, with a default."""

    state: str
    argument: str | None = ""  #: None = it had one, which was not read or not kept
    array_index: int | None = None
    values: dict[str, float | None] = {}
    host: str = ""
    attempt: int = 0
    started_at: float | None = None
    finished_at: float | None = None


def task_results(job: Job, state: ClusterState | None = None, part: slice = _ALL) -> Iterator[list[TaskResult]]:
    """Yields the tasks by index, in batches of one step, without arguments.

    Without a `state` they are for the archive, where a job that has reported nothing does not repeat hosts and times.
    """
    indices = range(job.first, job.first + job.total)[part]
    for start in range(0, len(indices), BATCH):
        yield [_task_result(state, job, index) for index in indices[start : start + BATCH]]


def _task_result(state: ClusterState | None, job: Job, index: int) -> TaskResult:
    """Returns one task's state and last reported values. Without `state` it is the shorter form for the archive."""
    result = TaskResult(job.state_of(index), None if job.chunks else "")
    result.array_index = job.array_index(index)
    if state is not None and (attempt := job.running.get(index)):
        if result.state == "running" and state.hosts[attempt.host].suspends(restartable=job.spec.restartable):
            result.state = "suspended"
        progress = task_progress(state, job, index)
        result.values = progress.values if progress else {}
        result.host, result.attempt, result.started_at = attempt.host, attempt.number, attempt.started_at
    elif (state is not None or job.done.has_values) and (ended := job.outcome(index)):
        result.values = dict(ended.values)
        result.host, result.attempt = ended.host, ended.attempt
        result.started_at, result.finished_at = ended.started_at, ended.finished_at
    return result
