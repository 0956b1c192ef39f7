"""Finds the jobs behind a result: those whose files, checkpoints, values or tasks have gone into it."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from depalma.common.event_loop import Slices
from depalma.master.api.context import Api
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.state.jobs import Job
from depalma.model.api.origin_views import Standing
from depalma.model.jobs import MAX_GRAPH, data_versions_of

#: Indices of tasks; None stands for all tasks of their job.
Tasks = set[int] | None


@dataclass
class Ancestor:
    """A job behind a result, or the one that has made it."""

    id: int
    standing: Standing
    job: Job | None = None  #: only if it is `stored`, `removed` or `archived`
    tasks: Tasks = field(default_factory=set)  #: those that have gone into the result
    takes: set[int] = field(default_factory=set)  #: the jobs from which these tasks have got something


async def jobs_behind(api: Api, results: Mapping[int, Tasks], most: int = MAX_GRAPH) -> list[Ancestor]:
    """Returns the jobs of `results` and all behind them, in an order in which they can run.

    The search does not go through a job that is gone or that the caller may not read, nor beyond the nearest `most`.
    """
    found: dict[int, Ancestor] = {}
    wanted, slices = deque(results.items()), Slices()
    while wanted:
        job_id, tasks = wanted.popleft()
        if job_id not in found:
            found[job_id] = await look_up(api, job_id) if len(found) < most else Ancestor(job_id, "distant")
        one = found[job_id]
        if one.tasks is None or (tasks is not None and not (tasks := tasks - one.tasks)):
            continue
        one.tasks = None if tasks is None else one.tasks | tasks
        for source, of_source in _sources_of(one.job, tasks) if one.job else ():
            one.takes.add(source)
            wanted.append((source, of_source))
            await slices.pause_if_due()
    return list(_in_order(found, results))


async def look_up(api: Api, job_id: int) -> Ancestor:
    """Returns a job of the state or the archive, as far as the caller may know of it."""
    job, standing = api.state.jobs.get(job_id), "stored"
    if job is None:
        with suppress(ArchivePaused):
            job, standing = await api.services.archive.job(job_id), "archived"
    if job is None or not api.caller.may_read(job):
        return Ancestor(job_id, "gone" if job is None else "unreadable")
    return Ancestor(job_id, "archived" if standing == "archived" else "removed" if job.removed else "stored", job)


def _sources_of(job: Job, tasks: Tasks) -> Iterator[tuple[int, Tasks]]:
    """Yields each job from which these tasks have got something, with the tasks that have given it."""
    for one in job.spec.after:
        if one.files or one.gives_tasks:
            yield one.job, tasks if one.each else _only(one.task)
        if one.checkpoint:
            yield one.job, _only(one.checkpoint_task)
    for data in data_versions_of(job.spec):
        if data.made_by is not None:
            yield data.made_by.job, _only(data.made_by.task)
    if job.sources is not None:
        groups = job.sources.groups
        lots = (one.sources for one in groups) if tasks is None else (job.sources.of_task(i - job.first) for i in tasks)
        yield from ((source.job, {source.task}) for sources in lots for source in sources)


def _only(task: int | None) -> Tasks:
    return None if task is None else {task}


def _in_order(found: Mapping[int, Ancestor], last: Iterable[int]) -> Iterator[Ancestor]:
    """Yields each job after those from which it takes something. Open jobs may take from each other, in a cycle."""
    seen: set[int] = set()
    stack = [(job_id, False) for job_id in sorted(last, reverse=True)]
    while stack:
        job_id, is_ready = stack.pop()
        if is_ready:
            yield found[job_id]
        elif job_id not in seen:
            seen.add(job_id)
            stack += [(job_id, True), *((source, False) for source in sorted(found[job_id].takes, reverse=True))]
