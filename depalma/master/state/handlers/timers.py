"""What is due at a time: a job's start, the end of a back-off, the start deadline of a job or its tasks. [pure]

The state has no clock. `Timers` says what is next; the leader looks at its clock and proposes `PassTime` when that time
has come, and only what is due by the time in the command happens. So a new leader goes on where the last one was, and a
timer that is late, or proposed twice, takes effect once.

The start deadline of a task counts from its submission, or from when it was added to its job. One timer stands for all
tasks that were added together; when it is due, they are searched for late ones. A task that its host gave back
without having begun it gets that timer again, so a restored replica, which sets all timers anew, finds what the others
find.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from heapq import heappop, heappush
from typing import TYPE_CHECKING

from depalma.master.state.cancelled_tasks import CancelledTasks
from depalma.master.state.commands import Applied, LogCommandRejected, PassTime
from depalma.master.state.handlers.table import handler
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import members
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import BLOCKED, QUEUED

if TYPE_CHECKING:
    from depalma.master.state.cluster_state import ClusterState

_WHOLE = -1  #: in place of a position: the start deadline of the job
_WAKE = -2  #: its time to start
_TASKS = -3  #: the start deadline of the tasks of `Job.added[0]`; of `Job.added[n]` it is `_TASKS - n`
_MAX_LIMIT = 10_000
#: Tasks that one command cancels at their start deadline; the rest by the next one.
_AT_ONCE = 10_000


class Timers:
    """A heap of (time, job, position). A timer that no longer applies is dropped when it is due."""

    __slots__ = ("_heap",)

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, int]] = []

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, at: float, job: int, position: int) -> None:
        """Sets a timer. `position` is that of a task in back-off, or one of the negative markers above."""
        heappush(self._heap, (at, job, position))

    def add_job(self, job: Job) -> None:
        """Sets the timers of a job's start time, start deadlines and back-offs."""
        if job.spec.start_within_s and never_started(job):
            self.add(job.submitted_at + job.spec.start_within_s, job.id, _WHOLE)
        for place, (_, added_at) in enumerate(() if job.is_final else job.added):
            self.add(added_at + job.spec.task_start_within_s, job.id, _TASKS - place)
        if job.asleep:
            self.add(job.spec.start_at, job.id, _WAKE)
        for position, until in job.delayed.items():
            self.add(until, job.id, position)

    def add_tasks(self, job: Job, position: int, at: float) -> None:
        """Sets the start deadline of the tasks that were just added from `position` on, if the job has one."""
        if job.spec.task_start_within_s:
            job.note_added(position, at)
            self.add(at + job.spec.task_start_within_s, job.id, _TASKS - (len(job.added) - 1))

    def add_returned(self, job: Job, position: int) -> None:
        """Sets the start deadline again for a task that came back unstarted, since it may have passed meanwhile."""
        if job.added:
            place = bisect_right(job.added, position, key=lambda each: each[0]) - 1
            self.add(job.added[place][1] + job.spec.task_start_within_s, job.id, _TASKS - place)

    def next_at(self) -> float | None:
        """Returns when the next timer is due, if there is one. That timer may no longer apply."""
        return self._heap[0][0] if self._heap else None

    def pop_additions(self, at: float, job: int) -> Iterator[int]:
        """Pops the job's other timers for start deadlines of tasks that are due at exactly `at`, to handle them
        together.

        Each stands for tasks that were added at once. Yields their places in `Job.added`.
        """
        while self._heap and self._heap[0] <= (at, job, _TASKS):
            yield _TASKS - heappop(self._heap)[2]

    def pop(self, until: float) -> tuple[float, int, int] | None:
        """Removes and returns the first timer that is due by `until`, if there is one."""
        return heappop(self._heap) if self._heap and self._heap[0][0] <= until else None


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
        if position == _WAKE and job.asleep:
            job.wake()
        elif position >= 0 and job.delayed.get(position) == at:
            for each in members(job, position // job.request.gang) if job.request.gang else (position,):
                job.unblock(each)
        elif position == _WHOLE and job.spec.start_within_s and never_started(job):  # a retry drops deadlines
            yield from state.cancel_in_steps(
                job, command.at, reason=f"had not started {job.spec.start_within_s:g} s after its submission"
            )
        elif position <= _TASKS and job.added:
            additions = sorted({_TASKS - position, *state.timers.pop_additions(at, job_id)})
            late = yield from _cancel_late_tasks(state, job, additions, at, command.at)
            if not late:
                continue
            happened += late - 1
        else:
            continue
        happened += 1
        touched[job_id] = job
    for job in touched.values():
        yield from state.settle_in_steps(job, command.at)
        yield
    return Applied(happened, state.version)


def never_started(job: Job) -> bool:
    """Returns whether no task of a live job was ever given to a host.

    Once false, this must stay false. Otherwise a restored replica would fire a timer that the others have dropped.
    """
    return not (job.running or job.histories or job.is_final or job.cancelled) and job.started_at is None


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
                state.timers.add(due_at, job.id, _TASKS - place)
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
