"""A retry that also brings back what was cancelled because of the failure. [pure]

Such work is known by its reason, which names what it waited for (`queue/dependencies.py`). First all of it is reopened,
however far down the graph; then each job looks at its dependencies anew, and is cancelled again if another has failed.
"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, CommandRejected, RetryWithDependents
from depalma.state.handlers.job_control import retry_jobs
from depalma.state.jobs import Job
from depalma.state.queue.dependencies import WAITED_FOR_JOB, WAITED_FOR_TASK, watch
from depalma.state.task_states import CANCELLED


def retry_with_dependents(state: ClusterState, command: RetryWithDependents) -> Applied | CommandRejected:
    """Answers the jobs that were retried, then those that wait again."""
    return retry_jobs(state, command, lambda retried: _bring_back(state, retried, command))


def cancelled_waiters(state: ClusterState) -> dict[int, list[Job]]:
    """Returns the jobs that are cancelled or have such tasks, by the jobs that they name. A look at every job."""
    found: dict[int, list[Job]] = {}
    for job in state.jobs.values():
        if job.spec.after and (job.cancelled or job.tally[CANCELLED]):
            sources = dict.fromkeys(one.job for one in job.spec.after)
            if all(source in state.jobs for source in sources):  # nobody knows how a forgotten one ended
                for source in sources:
                    found.setdefault(source, []).append(job)
    return found


def _bring_back(state: ClusterState, retried: Iterable[int], command: RetryWithDependents) -> list[int]:
    waiters, at = cancelled_waiters(state), command.at
    sources = list(retried)
    tasks: dict[int, int] = {}
    for source in sources:
        for job in waiters.get(source, ()):
            positions = _cancelled_for(job, state.jobs[source])
            if positions is None:
                continue
            if job.id not in tasks:
                for one in job.unmet:
                    state.dependents.remove(one, job.id)
            tasks[job.id] = tasks.get(job.id, 0) + job.wait_again(positions, at)
            sources.append(job.id)
    for job_id, count in tasks.items():
        job = state.jobs[job_id]
        state.events.add("job.retried", at, job=job_id, detail={"by": command.by, "tasks": count})
        state.timers.add_job(job)
        watch(state, job, at)
        state.settle(job, at)
    return [job_id for job_id in tasks if not state.jobs[job_id].is_final]


def _cancelled_for(job: Job, source: Job) -> list[int] | None:
    """Returns the positions that are to wait again, but for those of the cancelled range; None if the job is not."""
    if job.cancelled:
        if not job.cancel_reason.startswith(f"{WAITED_FOR_JOB}{source.id} "):
            return None
        return [position for position, why in _reasons(job) if not why or why.startswith(WAITED_FOR_TASK)]
    positions = [
        position
        for position, why in _reasons(job)
        if why.startswith(f"{WAITED_FOR_TASK}{source.id}.{job.first + position} ")
        and source.outcome(job.first + position) is None
    ]
    return positions or None


def _reasons(job: Job) -> Iterable[tuple[int, str]]:
    """Yields the tasks that were cancelled singly while they waited, and why."""
    for position in job.positions_of(CANCELLED):
        if position >= job.total - job.done.bulk_count:
            return
        record = job.outcome(job.first + position)
        if record is not None and not record.host:
            yield position, record.error
