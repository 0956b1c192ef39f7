"""Which jobs and tasks a hold for storage keeps in the queue. The leader decides whom it holds. [pure]"""

from __future__ import annotations

from collections.abc import Iterator

from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import positions_with
from depalma.master.state.queue.quotas import holders_of
from depalma.master.state.task_states import QUEUED
from depalma.model.data.storage_holds import OVER_QUOTA, PARENTS_WAIT, RESULTS_WAIT, StorageHold


def follow_holds(job: Job, holds: frozenset[StorageHold]) -> None:
    """Records on a job which hold for lack of storage keeps its tasks queued, if any.

    Under a hold for an exceeded quota, tasks that have run before may still go on. Refresh the index of ready jobs
    afterwards.
    """
    job.storage_hold = hold = hold_of(job, holds)
    job.resumes_despite_hold = hold is not None and hold.cause == OVER_QUOTA and any(_begun_gangs(job))


def hold_of(job: Job, holds: frozenset[StorageHold]) -> StorageHold | None:
    """Returns the strictest of the holds for lack of storage that keeps the job's tasks queued; None if none does.

    Each hold names a cause, and a user, tag or group.
    """
    if not (holds and job.queued):
        return None
    spec = job.spec
    stores_values = spec.kind == "function" and not spec.pilots_of and spec.durable  # Old rule: `durable`.
    causes = [RESULTS_WAIT] if spec.outputs or spec.checkpoint or stores_values else []
    if spec.parent is None:  # A running task may wait for the jobs that it has submitted.
        causes += [PARENTS_WAIT, OVER_QUOTA]
    possible = (StorageHold(cause, *holder) for cause in causes for holder in holders_of(job))
    return next((hold for hold in possible if hold in holds), None)


def resuming_positions(job: Job) -> list[int]:
    """Returns the queued tasks that have run before, in order, each with the rest of its gang."""
    return sorted({position for gang in _begun_gangs(job) for position in gang})


def _begun_gangs(job: Job) -> Iterator[range]:
    """Yields the positions of each queued task that has run before, together with the rest of its gang."""
    for position, history in job.histories.items():
        if job.states[position] == QUEUED:
            index = job.first + position
            # A history has only the latest attempts, all of which may have been given back.
            has_checkpoint = job.resumption is not None and job.resumption.digests_for(index)
            if has_checkpoint or any(past.started_at is not None for past in history.attempts):
                yield positions_with(job, index)
