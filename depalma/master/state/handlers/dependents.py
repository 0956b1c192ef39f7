"""A retry that also brings back what was cancelled because of the failure. [pure]

Such work is known by its record, which names what it waited for (`unmet_needs.py`). First all of it is reopened,
however far down the graph; then each job looks at its dependencies anew, and is cancelled again if another has failed.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, RetryJobs
from depalma.master.state.handlers.job_control import retry_jobs
from depalma.master.state.handlers.table import handler
from depalma.master.state.jobs import Job
from depalma.master.state.queue import sources as task_sources
from depalma.master.state.queue.dependencies import settle_in_steps, watch
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import CANCELLED
from depalma.master.state.unmet_needs import UnmetNeed


@handler
def retry_with_dependents(state: ClusterState, command: RetryJobs) -> Steps[Applied | LogCommandRejected]:
    """Retries jobs, and revives what their failure had cancelled. Answers the retried jobs, then the revived ones."""
    if not command.revives_dependents:
        return retry_jobs(state, command)
    return retry_jobs(state, command, lambda retried: _bring_back(state, retried, command))


def cancelled_waiters(state: ClusterState) -> Steps[dict[int, list[Job]]]:
    """Returns, for each job, its dependents that are cancelled or have cancelled tasks. Scans all jobs."""
    found: dict[int, list[Job]] = {}
    for job in list(state.jobs.values()):
        if job.spec.after and (job.cancelled or job.tally[CANCELLED]):
            sources = dict.fromkeys(one.job for one in job.spec.after)
            if all(source in state.jobs for source in sources):  # nobody knows how a forgotten one ended
                for source in sources:
                    found.setdefault(source, []).append(job)
        for cause in dict.fromkeys(cause.job for cause in (yield from _first_causes(job)).values()):
            found.setdefault(cause, []).append(job)
        yield
    return found


def _first_causes(job: Job) -> Steps[dict[int, task_sources.TaskId]]:
    """Returns, by position, the task whose missing result first caused each cancellation in this job."""
    causes: dict[int, task_sources.TaskId] = {}
    if job.sources is None or job.cancelled or not job.tally[CANCELLED]:
        return causes
    for batch in batches(job.positions_of(CANCELLED)):
        for position in batch:
            outcome = job.outcome(job.first + position)
            cause = task_sources.cause_of(outcome) if outcome else None
            if cause is not None:
                causes[position] = cause
        yield
    return causes


def _bring_back(state: ClusterState, retried: Iterable[int], command: RetryJobs) -> Steps[list[int]]:
    """Reopens all work that was cancelled because the retried jobs had failed, and returns the jobs that wait again.

    Dependencies are evaluated only after the whole graph is reopened. Otherwise a job could be cancelled anew by a
    dependency whose turn has not come.
    """
    at = command.at
    waiters = yield from cancelled_waiters(state)
    sources = list(retried)
    tasks: dict[int, int] = {}
    for source in sources:
        for job in waiters.get(source, ()):
            yield
            positions = yield from _cancelled_for(job, state.jobs[source])
            if positions is None:
                continue
            if job.id not in tasks:
                for one in job.unmet:
                    state.dependents.remove(one, job.id)
            count = yield from job.wait_again(positions, at)
            tasks[job.id] = tasks.get(job.id, 0) + count
            sources.append(job.id)
    for job_id, count in tasks.items():
        job = state.jobs[job_id]
        state.events.add("job.retried", at, job=job_id, detail={"by": command.by, "tasks": count})
        state.timers.add_job(job)
        yield from watch(state, job, at)
        for number in range(len(job.sources.groups) if job.sources else 0):
            yield from task_sources.watch(state, job, number, at)
        yield from settle_in_steps(state, job, at)
        yield
    return [job_id for job_id in tasks if not state.jobs[job_id].is_final]


def _cancelled_for(job: Job, source: Job) -> Steps[Iterable[int] | None]:
    """Returns the positions of the job's tasks that wait again because `source` is retried; None if it is unaffected.

    The range of cancelled tasks is left out, since `Job.wait_again` reopens it anyway.
    """
    if job.removed or job.spec.pilots_of:
        return None
    if job.sources is not None and not job.cancelled:
        causes = yield from _first_causes(job)
        retried = [at for at, cause in causes.items() if cause.job == source.id and source.outcome(cause.task) is None]
        return retried or None
    if job.cancelled:
        if job.cancelled_for != source.id:
            return None
    elif not job.tally[CANCELLED] or not any(one.each and one.job == source.id for one in job.spec.after):
        return None
    positions = array("I")
    for batch in batches(job.positions_of(CANCELLED, stop=job.total - job.done.bulk_count)):
        positions.extend(position for position in batch if _waits_again(job, job.first + position, source))
        yield
    return positions if positions or job.cancelled else None


def _waits_again(job: Job, index: int, source: Job) -> bool:
    """Returns whether a task was cancelled while it waited, for a reason that the source's retry takes away."""
    record = job.outcome(index)
    if record is None or record.host:
        return False
    need = record.unmet_need
    if job.cancelled:
        return not record.error or (need is not None and need.kind in ("same_task", "absent_task"))
    if need != UnmetNeed("same_task", source.id):
        return False
    return any(source.outcome(partner) is None for partner in job.partners_in(source, index))
