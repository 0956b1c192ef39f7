"""Tasks that wait for the results of other tasks, which are their arguments (model/submission/sources.py). [pure]

A pipeline must go on when its client or any master dies, so the replicated state does the waiting, and a blocked task
holds no slot. Passing values through the client would stop the pipeline with that client. A source is always older than
its task, so there are no cycles (ADR 0043).

A group of tasks is blocked while one of its sources has not ended, and is cancelled when one did not succeed. The
reason of that cancellation names the first cause, however many tasks lie in between.

A success can be taken back, as when a gang runs again. Tasks that are queued by then are not searched for. They come
back from their host without having started, and `watch_again` blocks them then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from depalma.master.state.cancelled_tasks import CancelledTasks
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.completions import FinishedTask
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.job_sources import JobSources
from depalma.master.state.jobs import Job
from depalma.master.state.queue.waiters import ResultWaiters, Waiter
from depalma.master.state.steps import Steps, batches, listed
from depalma.master.state.task_states import BLOCKED, QUEUED
from depalma.master.state.unmet_needs import UnmetNeed
from depalma.model import JobSpec
from depalma.model.jobs import jobs_read_by
from depalma.model.submission.sources import MAX_SOURCES, SAME_SUBMISSION, Source, SourceGroup, source_jobs
from depalma.model.task_states import STATES

#: Tasks that are named one by one when a job says what it waits for.
_NAMED = 3


class TaskId(NamedTuple):
    """A task, as in `42.7`."""

    job: int
    task: int


class Cancellation(NamedTuple):
    """Why the tasks of a group can never run."""

    reason: str
    need: UnmetNeed


# ---------------------------------------------------------------- submission


def sources_problem(
    state: ClusterState, spec: JobSpec, groups: Sequence[SourceGroup], count: int, earlier: Sequence[JobSpec] = ()
) -> Steps[LogCommandRejected | None]:
    """Refuses the sources of `count` new tasks of a job. `earlier` are the jobs before it in its graph.

    A source is always older than the task that needs it, so there are no cycles.
    """
    if not groups:
        return None
    if spec.kind != "function" or spec.gang or any(one.each for one in spec.after):
        return bad_field("sources", "futures as arguments", "only for functions, without gang and without after_each")
    end = total = 0
    for group in groups:
        total += len(group.sources)
        if total > MAX_SOURCES:
            return bad_field("sources", f"{total} futures or more", f"up to {MAX_SOURCES} in one submission")
        if not (group.sources and end <= group.first < group.first + group.count <= count):
            allowed = f"ranges of the {count} tasks, in order and without overlap, each with at least one source"
            return bad_field("sources", f"{group.count} tasks from {group.first} on", allowed)
        end = group.first + group.count
        for source in group.sources:
            if not _is_earlier_call(state, source, group, earlier):
                return bad_field("sources", f"task {source.job}.{source.task}", "an earlier task of a function")
            yield
    return None


def _is_earlier_call(state: ClusterState, source: Source, group: SourceGroup, earlier: Sequence[JobSpec]) -> bool:
    """Returns whether a source is a task of a function job that is older than the group's tasks."""
    if source.job == SAME_SUBMISSION:
        return 0 <= source.task < group.first
    if source.job < -len(earlier):
        return False
    if source.job < 0:
        spec = earlier[-1 - source.job]
        return spec.kind == "function" and 0 <= source.task - spec.first_index < spec.count
    job = state.jobs.get(source.job)
    if job is None:
        # A forgotten source is accepted: it cancels only the tasks that need it, not their whole submission.
        return source.job < state.next_job and source.task >= 0
    return job.spec.kind == "function" and job.has(source.task)


def in_graph(groups: Sequence[SourceGroup], first_job: int) -> tuple[SourceGroup, ...]:
    """Returns the groups with each reference to a job of the same graph (-1 is `first_job`) replaced by its id."""

    def resolved(source: Source) -> Source:
        """Replaces a negative job number, which counts within the graph, by that job's id."""
        return replace(source, job=first_job - 1 - source.job) if source.job < 0 else source

    return tuple(replace(group, sources=tuple(map(resolved, group.sources))) for group in groups)


def add_sources(state: ClusterState, job: Job, groups: Sequence[SourceGroup], position: int, at: float) -> Steps[None]:
    """Attaches validated sources to the new tasks from `position` on, and blocks those that must wait. The caller
    settles the job.
    """

    def resolved(source: Source) -> Source:
        """Replaces a reference to a task of the same submission by its job id and task index."""
        if source.job != SAME_SUBMISSION:
            return source
        return Source(source.key, job.id, job.first + position + source.task)

    if job.sources is None:
        job.sources = JobSources()
    for group in groups:
        sources = yield from listed(map(resolved, group.sources))
        job.sources.groups.append(SourceGroup(position + group.first, group.count, tuple(sources)))
        yield from watch(state, job, len(job.sources.groups) - 1, at)
    if not job.spec.sources:
        # These are an open job's first sources. They go into the spec, which keeps the job from agents that are too
        # old.
        state.ready.withdraw(job)
        job.change_spec({"sources": (job.sources.groups[0],)})
        job.request = job.request_at(job.memory_step)


# ---------------------------------------------------------------- waiting


def outcome_of(state: ClusterState, source: Source | TaskId) -> FinishedTask | None:
    """Returns how a task has ended; None if it has not, or if its job was forgotten."""
    job = state.jobs.get(source.job)
    return None if job is None else job.outcome(source.task)


def watch(state: ClusterState, job: Job, number: int, at: float) -> Steps[None]:
    """Blocks the tasks of group `number` while a source has not ended, or cancels them if one cannot give a result.

    The caller settles the job.
    """
    assert job.sources is not None
    group = job.sources.groups[number]
    for place, source in enumerate(group.sources):
        outcome = outcome_of(state, source)
        if source.job not in state.jobs:
            yield from cancel_group(state, job, number, depends_on(source, "whose job is no longer kept"), at)
            return
        if state.jobs[source.job].removed:
            yield from cancel_group(state, job, number, depends_on(source, "whose result was removed"), at)
            return
        if outcome is None:
            job.sources.missing.setdefault(number, {})[place] = None
            state.dependents.results.add(state.jobs[source.job], source.task, Waiter(job.id, number, place))
        elif outcome.state != "succeeded":
            yield from cancel_group(state, job, number, _first_cause(source, outcome), at)
            return
        yield
    if number in job.sources.missing:
        for positions in batches(_positions(job, group, QUEUED)):
            job.block_queued(positions)
            yield


def watch_again(state: ClusterState, job: Job, task: int, at: float) -> Steps[None]:
    """Looks anew at the sources of a task that is back in the queue. The caller settles the job."""
    number = job.sources.group_of(task - job.first) if job.sources else None
    if number is not None and job.outcome(task) is None:
        yield from watch(state, job, number, at)


def follow_results(state: ClusterState, source: Job, at: float) -> Steps[dict[int, None]]:
    """Releases or cancels the tasks that wait for newly ended tasks of `source`. Returns the ids of their jobs."""
    index = state.dependents.results
    told: dict[int, None] = {}
    if source.id not in index.seen:
        return told
    seen, index.seen[source.id] = index.seen[source.id], len(source.finished_order)
    awaited: list[int] = []
    for ended in source.finished_order.ended_since(seen, range(source.first, source.first + source.total)):
        awaited += filter(index.by_job[source.id].__contains__, ended)
        yield
    for task in awaited:
        for waiter in index.of(source.id, task):
            told[waiter.job] = None
            yield from _source_ended(state, waiter, at)
            yield
    return told


def _source_ended(state: ClusterState, waiter: Waiter, at: float) -> Steps[None]:
    """Cancels a waiter's group if its source has not succeeded, or unblocks the group if that was the last one."""
    job = state.jobs[waiter.job]
    assert job.sources is not None
    missing = job.sources.missing.get(waiter.group)
    if missing is None:  # It names the source twice, and has just been cancelled.
        return
    group = job.sources.groups[waiter.group]
    source = group.sources[waiter.place]
    outcome = outcome_of(state, source)
    assert outcome is not None
    if outcome.state != "succeeded":
        yield from cancel_group(state, job, waiter.group, _first_cause(source, outcome), at)
        return
    state.dependents.results.remove(source, waiter)
    del missing[waiter.place]
    if not missing:
        del job.sources.missing[waiter.group]
        for positions in batches(_positions(job, group, BLOCKED)):
            for position in positions:
                job.unblock(position)
            yield


def cancel_group(state: ClusterState, job: Job, number: int, cancellation: Cancellation, at: float) -> Steps[None]:
    """Cancels the waiting tasks of a group. Settle the job afterwards."""
    assert job.sources is not None
    yield from _stop_waiting(state, job.id, job.sources, number)
    reason, need = cancellation
    cancelled = CancelledTasks(state, job, at, reason)
    yield from job.cancel_tasks(
        _positions(job, job.sources.groups[number], QUEUED, BLOCKED), reason, cancelled.cancel, need
    )
    cancelled.add_events()
    if job.waits and not (job.queued or job.open or job.cancelled):  # nothing is left that could wait
        yield from state.cancel_in_steps(job, at, reason=reason)


def _stop_waiting(state: ClusterState, job: int, sources: JobSources, number: int) -> Steps[None]:
    """Removes all results that the group `number` still waits for, from its job and from the index of waiters."""
    for place in sources.missing.pop(number, ()):
        state.dependents.results.remove(sources.groups[number].sources[place], Waiter(job, number, place))
        yield


def _positions(job: Job, group: SourceGroup, *codes: int) -> Iterator[int]:
    """Yields the group's tasks in these states, but not those in a back-off, which their timer releases."""
    positions = job.positions_of(*codes, start=group.first, stop=group.first + group.count)
    return (position for position in positions if position not in job.delayed)


# ---------------------------------------------------------------- reasons


def depends_on(source: Source, what: str) -> Cancellation:
    """Returns why tasks are cancelled for lack of a result. `what` is the last clause of the reason."""
    reason = f"depends on task {source.job}.{source.task}, {what}"
    return Cancellation(reason, UnmetNeed("result", source.job, source.task))


def _first_cause(source: Source, outcome: FinishedTask) -> Cancellation:
    """Returns why tasks are cancelled for a source without a result. A source that was itself cancelled for lack of a
    result passes its reason on, so that the original failure is named.
    """
    if outcome.unmet_need is not None and outcome.unmet_need.kind == "result":
        return Cancellation(outcome.error, outcome.unmet_need)
    return depends_on(source, f"which {STATES[outcome.state].verb}")


def cause_of(outcome: FinishedTask) -> TaskId | None:
    """Returns the task whose missing result first caused this task's cancellation; None for any other outcome."""
    need = outcome.unmet_need
    return TaskId(need.job, need.task) if need is not None and need.kind == "result" else None


def awaited_results(job: Job) -> str:
    """Returns in one line which results the first waiting tasks of a job lack; empty if none does."""
    if job.sources is None or not job.sources.missing:
        return ""
    number, places = next(iter(job.sources.missing.items()))
    named = [job.sources.groups[number].sources[place] for place in islice(places, _NAMED)]
    names = ", ".join(f"{source.job}.{source.task}" for source in named)
    more = " and more" if len(places) > _NAMED or len(job.sources.missing) > 1 else ""
    return f"waits for the {'result of task' if len(named) == 1 else 'results of tasks'} {names}{more}"


# ---------------------------------------------------------------- forgetting


def needed_jobs(state: ClusterState) -> Steps[dict[int, int]]:
    """Returns the jobs that must not be forgotten, each with an unfinished job that needs its files or results."""
    readers: list[Job] = []
    for jobs in batches(list(state.jobs.values())):
        readers += [job for job in jobs if job.finished_at is None]
        yield
    needed: dict[int, int] = {}
    while readers:
        job = readers.pop()
        read = jobs_read_by(job.spec)
        for groups in batches(job.sources.groups if job.sources else ()):
            read |= source_jobs(groups)
            yield
        for source in filter(None, map(state.jobs.get, sorted(read.difference(needed)))):
            needed[source.id] = needed[job.id] if job.is_final else job.id
            # Old rule: a result that was only on its host could be computed again from its own sources.
            if source.is_final and not source.spec.durable and state.replays_before(8):
                readers.append(source)
        yield
    return needed


def forget_waiters(state: ClusterState, job: Job) -> Steps[None]:
    """Takes a job that is forgotten out of the index. Its tasks may have been cancelled while they waited."""
    if job.sources is not None:
        for number in list(job.sources.missing):
            yield from _stop_waiting(state, job.id, job.sources, number)


def check_sources(state: ClusterState, must: Callable[[bool, str], None]) -> None:
    """Checks that the index is what the jobs say, and that tasks wait only for tasks that have not ended."""
    derived = ResultWaiters()
    for job in state.jobs.values():
        derived.add_job(job, state.jobs)
        if job.sources is not None:
            for position in job.positions_of(BLOCKED):
                waits = position in job.delayed or job.sources.group_of(position) in job.sources.missing
                must(waits, f"job {job.id}: position {position} is blocked, and lacks no result")
    for job_id, tasks in derived.by_job.items():
        ended = [task for task in tasks if state.jobs[job_id].outcome(task) is not None]
        must(not ended, f"job {job_id}: tasks {ended} have ended, and are waited for")
    must(derived.by_job == state.dependents.results.by_job, "the index of awaited results is not what the jobs say")
    must(derived.seen == state.dependents.results.seen, "results were missed by the tasks that wait for them")
