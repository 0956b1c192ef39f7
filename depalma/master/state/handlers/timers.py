"""`PassTime`: what happens when the timers of `queue/timers.py` are due. [pure]"""

from __future__ import annotations

from collections.abc import Iterator

from depalma.master.state.cancelled_tasks import CancelledTasks
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, PassTime
from depalma.master.state.handlers.table import handler
from depalma.master.state.jobs import Job
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.queue.gangs import members
from depalma.master.state.queue.timers import JOB_DEADLINE, TASK_DEADLINE, WAKE, never_started
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import BLOCKED, QUEUED

_MAX_LIMIT = 10_000
#: Tasks that one command cancels at their start deadline; the rest by the next one.
_AT_ONCE = 10_000


@handler
def pass_time(state: ClusterState, command: PassTime) -> Steps[Applied | LogCommandRejected]:
    """Fires the due timers: wakes jobs, ends back-offs, and cancels what has missed its start deadline.

    Timers are never removed early, so each is checked against its job. Answers Applied(number of effects).
    """
    happened = 0
    touched: dict[int, Job] = {}
    while happened < min(command.limit, _MAX_LIMIT) and (due := state.timers.pop(command.at)) is not None:
        yield
        at, job_id, position = due
        job = state.jobs.get(job_id)
        if job is None or job.is_final:
            continue
        if position == WAKE and job.asleep:
            job.wake()
        elif position >= 0 and job.delayed.get(position) == at:
            for each in members(job, position // job.request.gang) if job.request.gang else (position,):
                job.unblock(each)
        elif position == JOB_DEADLINE and job.spec.start_within_s and never_started(job):  # a retry drops deadlines
            yield from state.cancel_in_steps(
                job, command.at, reason=f"had not started {job.spec.start_within_s:g} s after its submission"
            )
        elif position <= TASK_DEADLINE and job.added:
            additions = sorted({TASK_DEADLINE - position, *state.timers.pop_additions(at, job_id)})
            late = yield from _cancel_late_tasks(state, job, additions, at, command.at)
            if not late:
                continue
            happened += late - 1
        else:
            continue
        happened += 1
        touched[job_id] = job
    for job in touched.values():
        yield from settle_in_steps(state, job, command.at)
        yield
    return Applied(happened, state.version)


def _cancel_late_tasks(state: ClusterState, job: Job, additions: list[int], due_at: float, at: float) -> Steps[int]:
    """Cancels the tasks of these entries of `Job.added` that have missed their start deadline. Returns how many.

    Beyond `_AT_ONCE` tasks, the timers are set again, so that the rest is cancelled when they next fire.
    """
    reason = f"had not started within {job.spec.task_start_within_s:g} s"
    late: list[int] = []
    for waiting in batches(_waiting(job, additions)):
        late += [position for position in waiting if not _has_begun(job, position)]
        if len(late) > _AT_ONCE:
            del late[_AT_ONCE:]
            for place in additions:
                state.timers.add(due_at, job.id, TASK_DEADLINE - place)
            break
        yield
    cancelled = CancelledTasks(state, job, at, reason)
    for batch in batches(late):
        cancelled.cancel(batch, reason)
        yield
    cancelled.add_events()
    if late and job.waits and not (job.queued or job.running or job.open):
        yield from job.cancel(at, reason=reason)  # nothing is left that could wait
    return len(late)


def _waiting(job: Job, additions: list[int]) -> Iterator[int]:
    """Yields the positions of the queued and blocked tasks among those that these entries of `Job.added` stand for."""
    for place in additions:
        stop = job.added[place + 1][0] if place + 1 < len(job.added) else job.total
        yield from job.positions_of(QUEUED, BLOCKED, start=job.added[place][0], stop=stop)


def _has_begun(job: Job, position: int) -> bool:
    """Returns whether a task has met its start deadline: it had an attempt that was not just given back unstarted."""
    history = job.histories.get(position)
    return history is not None and any(past.state != "returned" for past in history.attempts)
