"""Estimates when there is enough of one capacity: from what is in use, until when, and the work that waits for it.
[pure]"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from statistics import fmean

from depalma.scheduler.queue_ahead import LimitedWork, QueuedWork
from depalma.state.jobs import Job

#: How much of something a task of a job takes.
Takes = Callable[[Job], float]
#: Amounts that differ by less are equal: they are sums of parts of slots.
_EQUAL = 1e-6


class CapacityTimeline:
    """The use of one capacity, such as slots, memory or a limit, over time.

    `own` is what a task of the forecast job needs. `takes` returns what a task of any job takes. `runs` has the job and
    the expected end of each running task.
    """

    def __init__(self, size: float, own: float, takes: Takes, runs: Iterable[tuple[Job, float]]) -> None:
        self.size = size
        self.own = own
        self.takes = takes
        #: when how much is given back, by which job
        self.ends = [(end, taken, job.id) for job, end in runs if (taken := takes(job))]
        self.work = 0.0  #: seconds times what is taken

    def fill(self, work: Iterable[QueuedWork], held: Iterable[LimitedWork], now: float, part: Takes) -> None:
        """Adds the queued work that precedes the forecast job.

        `held` is work that a limit of its own slows down. `part` returns the fraction of a job that lands on this
        capacity.
        """
        for each in work:
            if taken := self.takes(each.job) * part(each.job):
                self.work += each.tasks * each.seconds * taken
        for group in held:
            taken = fmean(self.takes(each.job) * part(each.job) for each in group.work)
            if taken:
                self._hold(group, now, taken)

    def _hold(self, group: LimitedWork, now: float, taken: float) -> None:
        """Adds jobs that a limit holds back: they occupy as much as the limit allows until their work is done.

        Their running tasks free nothing earlier, because the next task of the group takes the place of each.
        """
        jobs = {each.job.id: each.job for each in group.work}
        until = group.until(now, [end for end, _, job in self.ends if job in jobs])
        self.ends = [(max(end, until) if job in jobs else end, taken, job) for end, taken, job in self.ends]
        more = group.bound - sum(len(job.running) for job in jobs.values())
        if more > 0:
            self.ends.append((until, more * taken, 0))


def level(timeline: CapacityTimeline, now: float) -> float:
    """Returns when the preceding work is done and the capacity has room for the job; inf if unknown or never.

    The queued work is spread over whatever is free, which grows as the running tasks end.
    """
    ordered = sorted(timeline.ends)
    free, work, at = timeline.size - sum(taken for _, taken, _ in ordered), timeline.work, now
    for end, taken, _ in ordered:
        if free > _EQUAL:
            if at + work / free <= end:
                at, work = at + work / free, 0.0
                if free + _EQUAL >= timeline.own:
                    return at
            else:
                work -= free * (end - at)
        if end == inf:
            return inf
        at, free = max(at, end), free + taken
    return at + work / free if free > _EQUAL and free + _EQUAL >= timeline.own else inf
