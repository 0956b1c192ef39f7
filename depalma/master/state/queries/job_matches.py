"""The jobs that match a search, sorted and counted by state; kept up to date at the cost of what changes. [pure]"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterable
from fnmatch import fnmatchcase
from typing import Any

from msgspec import Struct

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import command_of

#: The value by which a job is sorted, and its id.
SortKey = tuple[Any, int]
#: Stands for a time that has not come.
NOT_YET = 1e18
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


class JobSearch(Struct, frozen=True, kw_only=True):
    """Conditions on jobs, and their order; what is empty matches all."""

    words: tuple[str, ...] = ()  #: in lower case; each must be in the id, name, user, tags or command
    user: str = ""
    tag: str = ""
    group: str = ""
    host: str = ""  #: has tasks there now
    since: float = 0.0  #: submitted then or later
    until: float = NOT_YET
    ended_since: float = 0.0  #: ended then or later, or has not ended
    name: str = ""  #: exact, or a pattern with `*`, `?`, `[…]`
    sort: str = "id"
    commands_of: frozenset[str] | None = None  #: only the commands of these users may be searched; None = of all

    def has_words(self, job: int, name: str, user: str, tags: Collection[str], command: str) -> bool:
        """Returns whether each search word is in a job's id, name, user, tags, or command if that may be read."""
        readable = command[:_COMMAND_CHARACTERS] if self.commands_of is None or user in self.commands_of else ""
        text = f"{job} {name} {user} {' '.join(tags)} {readable}".lower()
        return all(word in text for word in self.words)

    def has_name(self, name: str) -> bool:
        """Returns whether a job's name matches."""
        return self.name in ("", name) or fnmatchcase(name, self.name)

    def fits(self, state: ClusterState, job: Job) -> bool:
        """Returns whether a job of the state matches."""
        spec = job.spec
        return (
            self.since <= job.submitted_at < self.until
            and (job.finished_at or NOT_YET) >= self.ended_since
            and self.has_name(spec.name)
            and self.user in ("", spec.user)
            and self.group in ("", spec.group)
            and (not self.tag or self.tag in spec.tags)
            and (not self.host or (self.host in state.hosts and job.id in state.hosts[self.host].by_job))
            and (not self.words or self.has_words(job.id, spec.name, spec.user, spec.tags, command_of(spec)))
        )


class JobMatches:
    """The result of one search. Put the ids of changed jobs into `stale`, and `update` before reading."""

    def __init__(self, state: ClusterState, search: JobSearch) -> None:
        self.state = state
        self.stale = list(reversed(state.jobs))
        self._search = search
        self.keys: dict[str, list[SortKey]] = {}  #: by state, sorted
        self._places: dict[int, tuple[str, SortKey]] = {}

    def __len__(self) -> int:
        return len(self._places) + len(self.stale)

    def update(self) -> Generator[None]:
        """Matches the stale jobs again, and moves them in the sorted lists. Yields regularly, so that other work can
        run.
        """
        state, fits, value_of = self.state, self._search.fits, SORTS[self._search.sort]
        while self.stale:
            number = self.stale.pop()
            job = state.jobs.get(number)
            new = (job.state(), (value_of(job), number)) if job is not None and fits(state, job) else None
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
