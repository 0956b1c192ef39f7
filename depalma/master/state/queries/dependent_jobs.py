"""What a cancellation or a retry would do to the jobs that wait for those which it names. [pure]"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.dependents import cancelled_waiters
from depalma.master.state.jobs import Job
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.dependencies import doomed, is_met_by
from depalma.master.state.steps import Steps
from depalma.master.state.task_states import CANCELLED, FAILURES
from depalma.model.task_states import UNDONE_STATES

#: `cut`: it loses those of its tasks that wait for cancelled ones. `freed`: it only waited for the end.
Fate = Literal["cancelled", "cut", "freed", "revived"]
_GRAVITY = ("freed", "cut", "cancelled")


class Dependent(NamedTuple):
    """A job that is affected although it was not named."""

    job: Job
    source: int  #: the job that it waits for
    fate: Fate


def after_cancelling(state: ClusterState, jobs: Sequence[Job]) -> Steps[list[Dependent]]:
    """Returns the other jobs that wait for these, however indirectly, and what becomes of each."""
    named, found = {job.id for job in jobs}, dict[int, Dependent]()
    sources = [(job, True) for job in jobs]
    for source, is_whole in sources:
        for waiter, fate in _waiters(state, source, is_whole=is_whole):
            job, known = state.jobs[waiter], found.get(waiter)
            is_news = known is None or _GRAVITY.index(fate) > _GRAVITY.index(known.fate)
            if is_news and waiter not in named and not (job.cancelled or job.is_final):
                found[waiter] = Dependent(job, source.id, fate)
                if fate != "freed":
                    sources.append((job, fate == "cancelled"))
            yield
        yield
    return [found[job] for job in sorted(found)]


def _waiters(state: ClusterState, source: Job, *, is_whole: bool) -> Iterator[tuple[int, Fate]]:
    """Yields the jobs that wait for one which is cancelled, as a whole or in some tasks, each with its fate."""
    index = state.dependents
    has_failed = _has_failures(source)  # It then ends as failed, not as cancelled.
    for waiter, one in list(index.whole.get(source.id, {}).items()):
        yield waiter, "freed" if one.when == "any" or (one.when == "fail" and has_failed) else "cancelled"
    for waiter, one in list(index.each.get(source.id, {}).items()):
        yield waiter, "freed" if one.when == "any" else "cut"
    for waiters in list(index.single.get(source.id, {}).values()):
        for waiter, one in list(waiters.items()):
            yield waiter, "freed" if one.when == "any" else "cancelled" if is_whole else "cut"
    for groups in list(index.results.by_job.get(source.id, {}).values()):
        for group in list(groups):
            yield group.job, "cut"


def after_retrying(state: ClusterState, jobs: Sequence[Job]) -> Steps[list[Dependent]]:
    """Returns the other jobs that wait again, since they or their tasks were cancelled because of these."""
    waiters = yield from cancelled_waiters(state)
    sources = [job.id for job in jobs]
    again, found = set(sources), []
    for source in sources:
        for job in waiters.get(source, ()):
            is_back = not job.cancelled or (job.cancelled_for in again and not still_doomed(state, job, again))
            if is_back and job.id not in again and not job.removed:
                again.add(job.id)
                sources.append(job.id)
                found.append(Dependent(job, source, "revived"))
            yield
    return sorted(found, key=lambda one: one.job.id)


def failed_before(
    state: ClusterState, jobs: Sequence[Job], *, of_same_user: bool = False
) -> Steps[tuple[list[int], set[int]]]:
    """Returns the jobs whose failures have cancelled these or their tasks, however indirectly, and those so cancelled.

    A job with failures of its own needs no such explanation.
    """
    waiters = [job for job in jobs if not _has_failures(job)]
    waiters_of: dict[int, list[int]] = {job.id: [] for job in waiters}
    for waiter in waiters:
        for source in _let_down_by(state, waiter):
            if not of_same_user or source.spec.user == waiter.spec.user:
                waiters += [] if source.id in waiters_of else [source]
                waiters_of.setdefault(source.id, []).append(waiter.id)
        yield
    causes = sorted(job.id for job in waiters if _has_failures(job))
    reached, cancelled = list(causes), set[int]()
    for number in reached:
        reached += (new := set(waiters_of[number]) - cancelled)
        cancelled |= new
        yield
    return causes, cancelled.difference(causes)


def _let_down_by(state: ClusterState, job: Job) -> Iterator[Job]:
    """Yields the jobs whose success a cancelled job, or its cancelled tasks, have waited for in vain."""
    is_whole = job.cancelled_for is not None
    for one in job.spec.after if is_whole or (job.tally[CANCELLED] and not job.cancelled) else ():
        source = state.jobs.get(one.job) if one.best is None else None  # Another entry has the condition of the best.
        if source and one.when == "ok" and (is_whole or one.each) and not is_met_by(one, end_of(source, one.task)):
            yield source


def _has_failures(job: Job) -> bool:
    return any(job.tally[code] for code in FAILURES)


def tasks_still_doomed(state: ClusterState, job: Job, retried: set[int]) -> Steps[str]:
    """Returns why a retry would bring back no task of a cancelled job that follows others task by task; else empty."""
    followed = (one.job for one in job.spec.after if one.each and one.when == "ok" and one.job not in retried)
    sources = [state.jobs[source] for source in followed if source in state.jobs]
    if not sources or job.state() != "cancelled":
        return ""
    cause = None
    for position in job.positions_of(CANCELLED):
        partners = ((source, task) for source in sources for task in job.partners_in(source, job.first + position))
        if not (cause := next((one for one, task in partners if end_of(one, task) in UNDONE_STATES), None)):
            return ""
        yield
    return f"would wait for tasks of job {cause.id}, which have not succeeded" if cause else ""


def still_doomed(state: ClusterState, job: Job, retried: set[int]) -> str:
    """Returns why a cancelled job would be cancelled again at once, although these jobs are retried; else empty."""
    after = tuple(one for one in job.spec.after if one.job not in retried)
    return doomed(state, replace(job.spec, after=after)) if after else ""
