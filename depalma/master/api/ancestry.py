"""Finds the jobs behind a result: those whose files, checkpoints, values or tasks have gone into it."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from depalma import items
from depalma.common.event_loop import Slices, in_slices
from depalma.common.files.names import parents_of
from depalma.master.api.context import Api
from depalma.master.jobarchive.archive import ArchivePaused
from depalma.master.leader.job_outputs import names_of
from depalma.master.leader.reuse.contents import UNREADABLE
from depalma.master.state.jobs import Job
from depalma.master.state.steps import Steps, batches, listed
from depalma.model.api.origin_views import Standing
from depalma.model.data.each_file import own_paths
from depalma.model.data.task_parts import task_directories
from depalma.model.jobs import MAX_GRAPH, Dependency, data_versions_of

#: Indices of tasks; None stands for all tasks of their job.
Tasks = set[int] | None
#: The files of more tasks are not traced one by one: all tasks of the job that has made them count.
_MAX_FOLLOWED = 1_000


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

    async def find(job_id: int) -> Job | None:
        if job_id not in found:
            found[job_id] = await look_up(api, job_id) if len(found) < most else Ancestor(job_id, "distant")
        return found[job_id].job

    wanted, slices = deque(results.items()), Slices()
    while wanted:
        await slices.pause_if_due()
        job_id, tasks = wanted.popleft()
        job, one = await find(job_id), found[job_id]
        if job is None or one.tasks is None or (tasks is not None and not (tasks := tasks - one.tasks)):
            continue
        if tasks is None:
            one.tasks = None
        else:
            one.tasks |= tasks
        sources = await in_slices(_sources_of(job, tasks))
        for other in job.spec.after:
            if other.files or other.checkpoint or other.gives_tasks:
                source = await find(other.job)
                sources.append((other.job, await _givers(api, job, tasks, other, source) if source else None))
        one.takes.update(source_id for source_id, _ in sources)
        wanted += sources
    return list(_in_order(found, results))


async def look_up(api: Api, job_id: int) -> Ancestor:
    """Returns a job of the state or the archive, as far as the caller may know of it."""
    job = live = api.state.jobs.get(job_id)
    if live is None:
        with suppress(ArchivePaused):
            job = await api.services.archive.job(job_id)
    if job is None or not api.caller.may_read(job):
        return Ancestor(job_id, "gone" if job is None else "unreadable")
    return Ancestor(job_id, "archived" if live is None else "removed" if job.removed else "stored", job)


def _sources_of(job: Job, tasks: Tasks) -> Steps[list[tuple[int, Tasks]]]:
    """Returns the jobs that have made the data sets of these tasks, or their arguments, with the tasks that have."""
    groups = job.sources.groups if job.sources else []
    of_futures: dict[int, set[int]] = {}
    if job.sources and tasks is not None:
        numbers = {job.sources.group_of(index - job.first) for index in tasks}
        groups = [groups[number] for number in numbers if number is not None]
    for batch in batches(source for group in groups for source in group.sources):
        for source in batch:
            of_futures.setdefault(source.job, set()).add(source.task)
        yield
    makers = [data.made_by for data in data_versions_of(job.spec) if data.made_by]
    return [*((one.job, _only(one.task)) for one in makers), *of_futures.items()]


async def _givers(api: Api, job: Job, tasks: Tasks, dependency: Dependency, source: Job) -> Tasks:
    """Returns the tasks of `source` from which these tasks have got something through a dependency."""
    if dependency.each:
        if tasks is None and (source.total == job.total or not job.pairs):
            return None
        own = range(job.first, job.first + job.total) if tasks is None else tasks
        return set().union(*await in_slices(listed(job.partners_in(source, index) for index in own)))
    if dependency.task is not None or dependency.files or source.total == 1:
        return _only(dependency.task)
    if not dependency.gives_tasks:  # Each task goes on from the checkpoint of equal index, unless one is named.
        return _only(dependency.checkpoint_task) or tasks
    if tasks is None or len(tasks) > _MAX_FOLLOWED or source.id not in api.state.jobs:
        return None
    # A task's own files lie in the directories of the tasks that have made them.
    paths = [path for index in tasks for path in await own_files(api, job, index)]
    places = {place for path in paths for place in (path, *parents_of(path))}
    with suppress(*UNREADABLE):
        names = await names_of(api.services.blobs, source)
        indices = range(source.first, source.first + source.total)
        directory_of = task_directories(indices, source.spec.indices, source.spec.tags)
        directories = await in_slices(listed(names.get(index) or directory_of(index) for index in indices))
        return {index for index, directory in zip(indices, directories, strict=True) if directory in places} or None
    return None


async def own_files(api: Api, job: Job, index: int) -> list[str]:
    """Returns the paths of the files that only this task of its job has got; none if that is no longer known."""
    packed, place = job.argument_of(index)
    if packed is not None and job.spec.each_file is not None:
        with suppress(*UNREADABLE):
            blobs = api.services.blobs
            argument = await blobs.item(packed.digest, place) if packed.digest else items.read(packed.inline, place)
            return own_paths(job.spec, argument)
    return []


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
