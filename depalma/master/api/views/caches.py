"""What views remember between requests, so that asking again costs only what has changed. Empty while nobody asks."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.master.api.file_search import FileSearch
from depalma.master.api.sample_layout import Layout
from depalma.master.jobarchive.archive import JobArchive
from depalma.master.jobarchive.matches import ArchivedMatches
from depalma.master.leader.change_notifier import Key
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.job_matches import JobMatches, JobSearch
from depalma.master.state.queries.job_statistics import FailureGroups, JobFigures
from depalma.master.state.queue.nested_jobs import lineage
from depalma.master.state.steps import Steps, batches
from depalma.model import Dependency, JobSpec
from depalma.model.submission.sources import source_jobs

KEEP_S = 30.0
_MAX_ENTRIES = 100
_MAX_DEPENDENTS = 1_000
#: A job takes some 160 bytes in a search, a task up to 48 in the figures of its job.
_MAX_JOBS = 600_000
_MAX_TASKS = 4_000_000


class _Recent[K, V]:
    """An LRU cache, bounded by its entries and their total size. An entry expires KEEP_S after its last use."""

    def __init__(self, size_of: Callable[[V], int], most: int) -> None:
        self.values: dict[K, V] = {}
        self._timers: dict[K, asyncio.TimerHandle] = {}
        self._size_of = size_of
        self._most = most

    def use(self, key: K, value: V) -> None:
        """Stores a value, or renews it, and evicts the least recently used entries to make room for a new one."""
        if self.values.get(key) is not value:
            while len(self.values) >= _MAX_ENTRIES or sum(map(self._size_of, self.values.values())) > self._most:
                self._drop(next(iter(self.values)))
        if key in self.values:
            self._drop(key)
        self.values[key] = value
        self._timers[key] = asyncio.get_running_loop().call_later(KEEP_S, self._drop, key)

    def _drop(self, key: K) -> None:
        del self.values[key]
        self._timers.pop(key).cancel()


@dataclass(slots=True)
class JobCache:
    """The figures and the groups of failures that have been computed for one job."""

    figures: JobFigures
    failures: FailureGroups = field(default_factory=FailureGroups)
    grouping: asyncio.Lock = field(default_factory=asyncio.Lock)
    arguments: dict[int, str] = field(default_factory=dict)  #: of the examples of failures


class _Archived(NamedTuple):
    matches: ArchivedMatches
    size: int
    version: object  #: of the archive when it was searched
    #: Until then the matches are used even if the archive has changed, as it does all the time in a busy cluster.
    good_until: float


def dependencies_of(spec: JobSpec) -> tuple[Dependency, ...]:
    """Returns the jobs that a job names in its `after`, and then those whose results are its arguments."""
    after = tuple(map(_as_shown, spec.after))
    if not spec.sources:
        return after
    unnamed = source_jobs(spec.sources) - {dependency.job for dependency in spec.after}
    return (*after, *map(Dependency, sorted(unnamed)[:_MAX_DEPENDENTS]))


def _as_shown(one: Dependency) -> Dependency:
    """Returns a dependency as it was asked for, without the fields that the masters fill in."""
    return replace(one, job_name="", task=None if one.checkpoint and not (one.files or one.best) else one.task)


class _LaterJobs:
    """An index from each job to the jobs for which `named_by` gives it. The state knows these only while they live."""

    def __init__(self, named_by: Callable[[ClusterState, Job], Iterable[int]]) -> None:
        self._named_by = named_by
        self._by_source: dict[int, set[int]] = {}
        self._next_job = 0  #: all jobs below it were read

    def of(self, state: ClusterState, source: int, most: int | None = _MAX_DEPENDENTS) -> Steps[tuple[int, ...]]:
        """Returns the first jobs that name `source`, after indexing the jobs submitted since the last call."""
        stop = state.next_job
        unread = range(self._next_job, stop)
        for batch in batches(unread if len(unread) < len(state.jobs) else list(state.jobs)):
            for job_id in batch:
                if job_id in state.jobs and job_id < stop:
                    for named in self._named_by(state, state.jobs[job_id]):
                        self._by_source.setdefault(named, set()).add(job_id)
            yield
        self._next_job = max(self._next_job, stop)
        if len(self._by_source) > 2 * len(state.jobs):
            self._by_source = {job: found for job, found in self._by_source.items() if job in state.jobs}
        return tuple(sorted(self._by_source.get(source, ()))[:most])


class Caches:
    """The caches of one master."""

    def __init__(self) -> None:
        self._searches: _Recent[JobSearch, JobMatches] = _Recent(len, _MAX_JOBS)
        self._jobs: _Recent[int, JobCache] = _Recent(lambda cache: cache.figures.rows, _MAX_TASKS)
        self._archived: _Recent[JobSearch, _Archived] = _Recent(lambda each: each.size, _MAX_JOBS)
        self.layouts: _Recent[Hashable, Layout] = _Recent(Layout.size, _MAX_JOBS)
        self._changed: set[Key] = set()
        self.dependents = _LaterJobs(lambda _, job: source_jobs(job.spec.sources) | {one.job for one in job.spec.after})
        self.children = _LaterJobs(lambda state, job: (above.id for above in islice(lineage(job, state.jobs), 1, 2)))
        self.files = FileSearch()
        self.unpacking = asyncio.Semaphore(2)  #: archives are read in threads that blobs need too

    def changed(self, keys: Collection[Key]) -> None:
        """Notes which keys of the state have changed, so that cached searches can examine only those jobs again."""
        if self._searches.values:
            self._changed.update(keys)

    async def matches(self, state: ClusterState, search: JobSearch) -> JobMatches:
        """Returns the live jobs that match a search, by updating its cached result.

        If the update takes more than one slice, some of the jobs may have changed or gone meanwhile.
        """
        changed = [key[1] for key in self._changed if key[0] == "job" and len(key) == 2]
        self._changed.clear()
        for each in self._searches.values.values():
            each.stale += changed
        found = self._searches.values.get(search)
        if found is None or found.state is not state:
            found = JobMatches(state, search)
        self._searches.use(search, found)
        await in_slices(found.update())
        return found

    async def archived(self, state: ClusterState, archive: JobArchive, search: JobSearch) -> ArchivedMatches:
        """Returns the archived jobs that match a search. For a large archive, the result may be up to a minute old.

        Errors: ArchivePaused.
        """
        found, jobs = self._archived.values.get(search), archive.status().jobs
        version = state.next_job - len(state.jobs), jobs
        if found is None or (found.version != version and time.monotonic() >= found.good_until):
            matches = await archive.matches(search)
            good_until = time.monotonic() + min(60, jobs // 2_000)
            found = _Archived(matches, sum(map(len, matches.keys.values())), version, good_until)
        self._archived.use(search, found)
        return found.matches

    async def of_job(self, job: Job) -> JobCache:
        """Returns the cached statistics of a job's tasks, after creating them or bringing them up to date."""
        cache = self._jobs.values.get(job.id)
        if cache is None or not cache.figures.is_of(job):
            cache = JobCache(JobFigures(job))
        self._jobs.use(job.id, cache)
        await in_slices(cache.figures.update())
        return cache


CACHES: web.AppKey[Caches] = web.AppKey("caches", Caches)
