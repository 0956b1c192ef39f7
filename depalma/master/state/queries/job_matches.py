"""Conditions on jobs, and the jobs that match them: sorted, counted by state, and updated as they change. [pure]"""

from __future__ import annotations

import re
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable
from fnmatch import translate
from typing import Any

from msgspec import Struct

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import command_of
from depalma.model.jobs import JobSpec
from depalma.model.submission.job_names import is_job_name
from depalma.model.text.names import spellings

#: The value by which a job is sorted, and its id.
SortKey = tuple[Any, int]
#: Stands for a time that has not come.
NOT_YET = 1e18
#: A name with one of these is a pattern.
WILDCARD = re.compile(r"[*?\[]")
#: So much of a command line is searched.
_COMMAND_CHARACTERS = 1_000
SORTS: dict[str, Callable[[Job], Any]] = {
    "id": lambda job: 0,
    "name": lambda job: job.spec.name,
    "user": lambda job: job.spec.user,
    "state": lambda job: job.state(),
    "priority": lambda job: job.spec.priority,
    "tasks": lambda job: job.total,
    "started": lambda job: job.started_at or NOT_YET,
    "finished": lambda job: job.finished_at or NOT_YET,
}


def graph_keys(spec: JobSpec) -> tuple[str, ...]:
    """Returns the texts by which a job's graph is found."""
    if spec.graph is None:
        return ()
    return (str(spec.graph.first_job), *filter(is_job_name, [spec.graph.name]))


def parent_keys(spec: JobSpec) -> tuple[str, ...]:
    """Returns the ids of the task that has submitted a job and of that task's job; nothing if no task has."""
    return (f"{spec.parent.job}.{spec.parent.task}", str(spec.parent.job)) if spec.parent else ()


class JobQuery(Struct, frozen=True, kw_only=True):
    """The conditions that the archive can also test in SQL; None and empty match any. Times are in epoch seconds."""

    states: frozenset[str] = frozenset()
    tag: str | None = None
    user: str | None = None
    name: str | None = None  #: exact, or a pattern with `*`, `?`, `[…]`
    graph: str | None = None  #: its name, or the id of its first job
    parent: str | None = None  #: the task that has submitted the job, such as `42.7`, or its job; empty = none has
    submitted_since: float | None = None
    submitted_before: float | None = None
    ended_since: float | None = None  #: ended then or later, or has not ended yet
    ended_before: float | None = None  #: has ended, and before this time

    def name_test(self) -> Callable[[str], bool]:
        """Returns the test of a job's name."""
        if self.name is None:
            return lambda name: True
        names = spellings(self.name)
        if not WILDCARD.search(self.name):
            return names.__contains__
        pattern = re.compile("|".join(map(translate, names)))
        return lambda name: name in names or bool(pattern.match(name))

    def predicate(self) -> Callable[[Job], bool]:
        """Returns the test for jobs of the state."""
        states, has_name = self.states, self.name_test()
        tags = None if self.tag is None else frozenset(spellings(self.tag))
        users = None if self.user is None else spellings(self.user)
        graphs = None if self.graph is None else frozenset(spellings(self.graph))

        def fits(job: Job) -> bool:
            spec, ended = job.spec, job.finished_at
            return (
                (tags is None or not tags.isdisjoint(spec.tags))
                and (users is None or spec.user in users)
                and has_name(spec.name)
                and (graphs is None or not graphs.isdisjoint(graph_keys(spec)))
                and (self.parent is None or self.parent in (parent_keys(spec) or ("",)))
                and (self.submitted_since is None or job.submitted_at >= self.submitted_since)
                and (self.submitted_before is None or job.submitted_at < self.submitted_before)
                and (self.ended_since is None or ended is None or ended >= self.ended_since)
                and (self.ended_before is None or (ended is not None and ended < self.ended_before))
                and (not states or job.state() in states)
            )

        return fits


class JobSearch(Struct, frozen=True, kw_only=True):
    """A query, further conditions on jobs, and their order; what is empty matches all."""

    query: JobQuery = JobQuery()
    words: tuple[str, ...] = ()  #: in lower case; each must be in the id, name, user, tags or command
    group: str = ""
    host: str = ""  #: has tasks there now
    sort: str = "id"
    commands_of: frozenset[str] | None = None  #: only the commands of these users may be searched; None = of all

    def has_words(self, job: int, name: str, user: str, tags: Collection[str], command: str) -> bool:
        """Returns whether each search word is in a job's id, name, user, tags, or command if that may be read."""
        readable = command[:_COMMAND_CHARACTERS] if self.commands_of is None or user in self.commands_of else ""
        text = f"{job} {name} {user} {' '.join(tags)} {readable}".lower()
        return all(word in text for word in self.words)

    def predicate(self, state: ClusterState) -> Callable[[Job], bool]:
        """Returns the test for jobs of the state."""
        fits_query = self.query.predicate()

        def fits(job: Job) -> bool:
            spec = job.spec
            return (
                fits_query(job)
                and self.group in ("", spec.group)
                and (not self.host or (self.host in state.hosts and job.id in state.hosts[self.host].by_job))
                and (not self.words or self.has_words(job.id, spec.name, spec.user, spec.tags, command_of(spec)))
            )

        return fits


class JobMatches:
    """The result of one search. Put the ids of changed jobs into `stale`, and `update` before reading."""

    def __init__(self, state: ClusterState, search: JobSearch) -> None:
        self.state = state
        self.stale = list(reversed(state.jobs))
        self._fits, self._value_of = search.predicate(state), SORTS[search.sort]
        self.keys: dict[str, list[SortKey]] = {}  #: by state, sorted
        self._places: dict[int, tuple[str, SortKey]] = {}

    def __len__(self) -> int:
        return len(self._places) + len(self.stale)

    def update(self) -> Generator[None]:
        """Matches the stale jobs again, and moves them in the sorted lists. Yields regularly, so that other work can
        run.
        """
        state, fits, value_of = self.state, self._fits, self._value_of
        while self.stale:
            number = self.stale.pop()
            job = state.jobs.get(number)
            new = (job.state(), (value_of(job), number)) if job is not None and fits(job) else None
            old = self._places.get(number)
            if new != old:
                if old is not None:
                    del self.keys[old[0]][bisect_left(self.keys[old[0]], old[1])], self._places[number]
                if new is not None:
                    insort(self.keys.setdefault(new[0], []), new[1])
                    self._places[number] = new
            if len(self.stale) % 200 == 199:
                yield


def count_by_state(keys: Iterable[tuple[str, list[SortKey]]]) -> dict[str, int]:
    """Returns how many jobs are in each state that occurs."""
    counts: Counter[str] = Counter()
    for word, jobs in keys:
        counts[word] += len(jobs)
    return dict(+counts)


def first_jobs(
    keys: Iterable[tuple[str, list[SortKey]]], states: Collection[str], count: int, *, descending: bool
) -> list[int]:
    """Returns the first jobs that are in one of the states (none: in any)."""
    found: list[SortKey] = []
    for word, jobs in keys:
        if not states or word in states:
            found += jobs[-count:] if descending else jobs[:count]
    return [job for _, job in sorted(found, reverse=descending)[:count]]
