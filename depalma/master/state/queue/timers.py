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

from depalma.master.state.jobs import Job

JOB_DEADLINE = -1  #: in place of a position: the start deadline of the job
WAKE = -2  #: its time to start
#: the start deadline of the tasks of `Job.added[0]`; of `Job.added[n]` it is `TASK_DEADLINE - n`
TASK_DEADLINE = -3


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
            self.add(job.submitted_at + job.spec.start_within_s, job.id, JOB_DEADLINE)
        for place, (_, added_at) in enumerate(() if job.is_final else job.added):
            self.add(added_at + job.spec.task_start_within_s, job.id, TASK_DEADLINE - place)
        if job.asleep:
            self.add(job.spec.start_at, job.id, WAKE)
        for position, until in job.delayed.items():
            self.add(until, job.id, position)

    def add_tasks(self, job: Job, position: int, at: float) -> None:
        """Sets the start deadline of the tasks that were just added from `position` on, if the job has one."""
        if job.spec.task_start_within_s:
            job.note_added(position, at)
            self.add(at + job.spec.task_start_within_s, job.id, TASK_DEADLINE - (len(job.added) - 1))

    def add_returned(self, job: Job, position: int) -> None:
        """Sets the start deadline again for a task that came back unstarted, since it may have passed meanwhile."""
        if job.added:
            place = bisect_right(job.added, position, key=lambda each: each[0]) - 1
            self.add(job.added[place][1] + job.spec.task_start_within_s, job.id, TASK_DEADLINE - place)

    def next_at(self) -> float | None:
        """Returns when the next timer is due, if there is one. That timer may no longer apply."""
        return self._heap[0][0] if self._heap else None

    def pop_additions(self, at: float, job: int) -> Iterator[int]:
        """Pops the job's other timers for start deadlines of tasks that are due at exactly `at`, to handle them
        together.

        Each stands for tasks that were added at once. Yields their places in `Job.added`.
        """
        while self._heap and self._heap[0] <= (at, job, TASK_DEADLINE):
            yield TASK_DEADLINE - heappop(self._heap)[2]

    def pop(self, until: float) -> tuple[float, int, int] | None:
        """Removes and returns the first timer that is due by `until`, if there is one."""
        return heappop(self._heap) if self._heap and self._heap[0][0] <= until else None


def never_started(job: Job) -> bool:
    """Returns whether no task of a live job was ever given to a host.

    Once false, this must stay false. Otherwise a restored replica would fire a timer that the others have dropped.
    """
    return not (job.running or job.histories or job.is_final or job.cancelled) and job.started_at is None
