"""Commands that stop single tasks while the rest of their jobs goes on: cancel, requeue. [pure]"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import filterfalse

from depalma.master.state.cancelled_tasks import CancelledTasks
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, CancelTasks, LogCommandRejected, PruneTasks, RequeueTasks
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, text_problem
from depalma.master.state.jobs import Job
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.queue.gangs import gang_of, members
from depalma.master.state.steps import Steps
from depalma.master.state.stop_orders import order_to_stop
from depalma.master.state.task_states import FINAL_CODES
from depalma.model.attempts.stop_order import StopOrder


@handler
def cancel_tasks(state: ClusterState, command: CancelTasks) -> Steps[Applied | LogCommandRejected]:
    """Cancels the named tasks that wait, and marks the running ones to be killed. One unknown task refuses all."""
    if known := state.dedup.find("cancel_tasks", command.request):
        return Applied(known.value, state.version)
    if wrong := tasks_problem(state, command):
        return wrong
    live: dict[int, list[int]] = {}
    over = []
    for place, (job_id, index) in enumerate(command.tasks):
        if is_live(state.jobs[job_id], index):
            live.setdefault(job_id, []).append(index)
        else:
            over.append(place)
    for job_id, indices in live.items():
        yield from _cancel(state, state.jobs[job_id], indices, command)
    answer = tuple(over)
    state.dedup.keep("cancel_tasks", command.request, answer, command.at)
    return Applied(answer, state.version)


def _cancel(state: ClusterState, job: Job, indices: list[int], command: CancelTasks) -> Steps[None]:
    """Cancels these tasks of a job, each with its gang. Waiting ones end; running ones are marked to be killed."""
    # Cancelling an earlier task of this log command may have cancelled this job, if it depended on that task.
    if job.cancelled or job.is_final:
        return
    reason = f"cancelled by {command.by}" if command.by else "cancelled"
    positions = (
        _end_gangs(job, indices, reason) if job.request.gang else sorted({index - job.first for index in indices})
    )
    cancelled = CancelledTasks(state, job, command.at, reason)
    on_hosts = yield from job.cancel_tasks(positions, reason, cancelled.cancel)
    order_to_stop(state, job, filterfalse(job.is_cancelled, on_hosts), StopOrder("cancelled", reason))
    cancelled.add_events()
    if job.waits and not (job.queued or job.open):  # nothing is left that could wait
        yield from state.cancel_in_steps(job, command.at, command.by)
    yield from settle_in_steps(state, job, command.at)


def _end_gangs(job: Job, indices: list[int], reason: str) -> Iterable[int]:
    """Marks the gangs of these tasks to end without a retry, and returns the positions of all their members."""
    numbers = sorted({gang_of(job, index) for index in indices})
    for number in numbers:
        if (run := job.gangs.get(number)) is not None:
            run.ending, run.again = run.ending or reason, False
    return (position for number in numbers for position in members(job, number))


def is_live(job: Job, index: int) -> bool:
    """Returns whether a task has not ended."""
    return job.states[index - job.first] not in FINAL_CODES


def tasks_problem(state: ClusterState, command: CancelTasks | PruneTasks) -> LogCommandRejected | None:
    """Refuses a command that names an unknown task."""
    for job_id, index in command.tasks:
        job = state.jobs.get(job_id)
        if job is None:
            return no_such_job(job_id)
        if not job.has(index):
            return LogCommandRejected("unknown_task", job.no_such_task(index))
    return None if len(command.by) <= 200 else bad_field("by", command.by, "at most 200 characters")


@handler
def requeue_tasks(state: ClusterState, command: RequeueTasks) -> Applied | LogCommandRejected:
    """Marks running tasks for requeuing. The leader ends their attempts, and `finishing.py` queues them again."""
    if known := state.dedup.find("requeue_tasks", command.request):
        return Applied(known.value, state.version)
    if wrong := requeue_problem(state, command):
        return wrong
    job = state.jobs[command.job]
    indices = job.running if command.indices is None else command.indices
    reason = f"queued again by {command.by}" if command.by else "queued again on request"
    marked = sorted({index for index in indices if can_be_requeued(job, index)})
    order_to_stop(state, job, marked, StopOrder("moved", reason))
    state.dedup.keep("requeue_tasks", command.request, len(marked), command.at)
    return Applied(len(marked), state.version)


def requeue_problem(state: ClusterState, command: RequeueTasks) -> LogCommandRejected | None:
    """Refuses to requeue the tasks of a job that is unknown or not restartable."""
    if wrong := text_problem("by", command.by):
        return wrong
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if not job.spec.restartable:
        return LogCommandRejected("not_restartable", f"job {job.id} is not restartable, so its tasks cannot run again")
    return None


def can_be_requeued(job: Job, index: int) -> bool:
    """Returns whether a task is on a host, and is not being cancelled."""
    return index in job.running and not job.is_cancelled(index)
