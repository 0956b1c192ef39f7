"""What a comparison needs to know of each task, in one form for jobs of the state and of the archive. [pure]"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import has_stored_values, task_values
from depalma.master.state.steps import BATCH
from depalma.model.output.reported_values import LastValues, size_of

_ALL = slice(None)
#: A batch ends early when its values have so many bytes.
_BATCH_BYTES = 256 * 1024


class TaskResult(Struct, array_like=True, omit_defaults=True, gc=False):
    """A task with its reported values. The archive stores this, so new fields go at the end, with a default."""

    state: str
    argument: str | None = ""  #: None = it had one, which was not read or not kept
    array_index: int | None = None
    old_values: dict[str, float | None] = {}  #: the last values, as they were stored before 0.7
    host: str = ""
    attempt: int = 0
    started_at: float | None = None
    finished_at: float | None = None
    values: LastValues = ()
    reused_from: str = ""

    def __post_init__(self) -> None:
        if self.old_values:
            self.values, self.old_values = tuple(self.old_values.items()), {}


def task_results(job: Job, state: ClusterState | None = None, part: slice = _ALL) -> Iterator[list[TaskResult]]:
    """Yields the tasks by index, in batches of one step, without arguments.

    Without a `state` they are for the archive, where a job that has reported nothing does not repeat hosts and times.
    """
    is_long = state is not None or has_stored_values(job)
    batch, size_bytes = [], 0
    for index in range(job.first, job.first + job.total)[part]:
        batch.append(_task_result(state, job, index, is_long=is_long))
        size_bytes += size_of(batch[-1].values)
        if len(batch) == BATCH or size_bytes > _BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def _task_result(state: ClusterState | None, job: Job, index: int, *, is_long: bool) -> TaskResult:
    """Returns one task's state, and with `is_long`, also its values, its host and its times."""
    result = TaskResult(job.state_of(index), None if job.chunks else "")
    result.array_index = job.array_index(index)
    if not is_long:
        return result
    result.values = task_values(state, job, index)
    if origin := job.origin_of(index):
        result.reused_from = f"{origin[0]}.{origin[1]}"
    if state is not None and (attempt := job.running.get(index)):
        if result.state == "running" and state.hosts[attempt.host].suspends(restartable=job.spec.restartable):
            result.state = "suspended"
        result.host, result.attempt, result.started_at = attempt.host, attempt.number, attempt.started_at
    elif ended := job.outcome(index):
        result.host, result.attempt = ended.host, ended.attempt
        result.started_at, result.finished_at = ended.started_at, ended.finished_at
    return result
