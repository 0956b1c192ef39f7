"""The reverse index of dependencies: who waits for a job, a task or a result. [pure]

It is derived, and asked only for jobs that change, so jobs that wait for something else cost nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from depalma.master.state.jobs import Job
from depalma.model import Dependency
from depalma.model.submission.sources import Source


class Waiter(NamedTuple):
    """One missing source of one group."""

    job: int
    group: int
    place: int


class ResultWaiters:
    """Who waits for the result of which task. It is derived from `JobSources.missing`."""

    __slots__ = ("by_job", "seen")

    def __init__(self) -> None:
        self.by_job: dict[int, dict[int, set[Waiter]]] = {}  #: by job and index of the source
        self.seen: dict[int, int] = {}  #: for each of these jobs, how much of its order of completion was looked at

    def add(self, source: Job, task: int, waiter: Waiter) -> None:
        """Indexes a waiter under the unfinished task of `source` whose result it takes as an argument."""
        self.by_job.setdefault(source.id, {}).setdefault(task, set()).add(waiter)
        self.seen.setdefault(source.id, len(source.finished_order))

    def add_job(self, job: Job, jobs: Mapping[int, Job]) -> None:
        """Indexes the missing sources of a job that was loaded from a snapshot."""
        if job.sources is None:
            return
        for number, places in job.sources.missing.items():
            for place in places:
                source = job.sources.groups[number].sources[place]
                self.add(jobs[source.job], source.task, Waiter(job.id, number, place))

    def of(self, job: int, task: int) -> list[Waiter]:
        """Returns the waiters for a task, in the same order on all replicas."""
        return sorted(self.by_job.get(job, {}).get(task, ()))

    def remove(self, source: Source, waiter: Waiter) -> None:
        """Forgets a waiter."""
        by_task = self.by_job[source.job]
        by_task[source.task].remove(waiter)
        if not by_task[source.task]:
            del by_task[source.task]
        if not by_task:
            del self.by_job[source.job], self.seen[source.job]


class Dependents:
    """Which jobs wait for which: for the end of a job, for each or one of its tasks, or for single results."""

    __slots__ = ("each", "results", "seen", "single", "whole")

    def __init__(self) -> None:
        self.whole: dict[int, dict[int, Dependency]] = {}  #: job → jobs that wait for its end
        self.each: dict[int, dict[int, Dependency]] = {}  #: job → jobs whose tasks wait for its tasks
        self.single: dict[int, dict[int, dict[int, Dependency]]] = {}  #: job → task → jobs that wait for that task
        #: job in `each` or `single` → how much of its order of completion they have seen
        self.seen: dict[int, int] = {}
        self.results = ResultWaiters()

    def __contains__(self, job: int) -> bool:
        return job in self.seen or job in self.whole or job in self.results.by_job

    def add(self, job: Job, seen: Mapping[int, int]) -> None:
        """Indexes a job under its unmet dependencies. `seen` has, by awaited job, how many completions are applied."""
        for one in job.unmet:
            if one.task is None:
                (self.each if one.each else self.whole).setdefault(one.job, {})[job.id] = one
            else:
                self.single.setdefault(one.job, {}).setdefault(one.task, {})[job.id] = one
            if one.each or one.task is not None:
                self.seen[one.job] = seen[one.job]

    def waiters_of(self, job: int) -> set[int]:
        """Returns the jobs that wait for a job, or for some of its tasks or results."""
        found = {*self.whole.get(job, ()), *self.each.get(job, ())}.union(*self.single.get(job, {}).values())
        return found | {waiter.job for waiters in self.results.by_job.get(job, {}).values() for waiter in waiters}

    def between(self, source: Job, waiter: Job) -> list[Dependency]:
        """Returns the unmet dependencies of `waiter` on `source` in spec order, except those on single tasks."""
        found = [
            index[source.id][waiter.id] for index in (self.each, self.whole) if waiter.id in index.get(source.id, ())
        ]
        return sorted(found, key=waiter.spec.after.index) if len(found) > 1 else found

    def drop(self, job: Job) -> None:
        """Removes all unmet dependencies of a job, from the index and from the job."""
        for one in job.unmet:
            self.remove(one, job.id)
        job.wait_for(())

    def remove(self, one: Dependency, waiter: int) -> None:
        """Removes one dependency of the job `waiter` from the index."""
        if one.task is None:
            _remove_waiter(self.each if one.each else self.whole, one.job, waiter)
        else:
            _remove_waiter(self.single[one.job], one.task, waiter)
            if not self.single[one.job]:
                del self.single[one.job]
        if one.job not in self.each and one.job not in self.single:
            self.seen.pop(one.job, None)


def _remove_waiter(index: dict[int, dict[int, Dependency]], awaited: int, waiter: int) -> None:
    del index[awaited][waiter]
    if not index[awaited]:
        del index[awaited]
