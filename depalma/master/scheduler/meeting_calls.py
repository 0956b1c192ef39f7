"""Chooses which of a job's calls a host gets, so that results that meet in a later call are made on one host. [pure]

The next calls of the job are sorted into a pile for each host: those whose large arguments are there, and then those
whose nearest relative ran there. *Relatives* are calls whose results meet. A host takes from its own pile, or else
begins a new family, or else takes over a part of the largest pile. So it never stays idle for the sake of data.

Nothing is remembered between rounds, since the state tells where each call ran (docs/adr/0067).
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from typing import NamedTuple

from depalma.master.scheduler.candidates import HostOffer
from depalma.master.scheduler.data_locality import LEAST_BYTES
from depalma.master.scheduler.near_results import (
    MOST_PARTNERS,
    bytes_on_hosts,
    large_results,
    partners_of,
    reader_of,
    size_of,
    sources_of,
)
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.sources import TaskId
from depalma.master.state.task_states import QUEUED
from depalma.model.submission.sources import Source

#: Only calls this near to the first one in the queue can pass it. That also limits the cost of a round.
SPAN = 256
#: A result is followed through so many later calls. In a tree of pairs, a family then has 16 calls.
_LEVELS = 4
#: So many results tell whether a job's are large. The very latest is often the small end of the previous tree.
_LATEST = 4


class _Call(NamedTuple):
    """A queued call. The fields are in the order by which a pile is sorted."""

    distance: int  #: after how many later calls its result meets one of the pile's host; 0 = its arguments are there
    readers: tuple[TaskId, ...]  #: the calls that its result goes through, the last one first
    position: int


def is_worth_grouping(job: Job) -> bool:
    """Returns whether the job has calls to choose from, may run them in any order, and may have large results."""
    if job.queued - job.blocked < 2 or job.spec.max_running == 1 or job.request.pool:
        return False
    latest = [job.outcome(job.done[-back]) for back in range(1, min(_LATEST, len(job.done)) + 1)]
    return not latest or any(each is not None and size_of(each) >= LEAST_BYTES for each in latest)


class MeetingCalls:
    """The queued calls of one job during one round."""

    def __init__(self, state: ClusterState, job: Job, offers: Mapping[str, HostOffer]) -> None:
        self.taken: set[int] = set()  #: positions
        self._state = state
        self._job = job
        self._offers = offers
        self._piles: dict[str, list[_Call]] = {}  #: by host; none is empty
        self._new_families: deque[list[_Call]] = deque()
        self._meeting_hosts: dict[tuple[TaskId, int], str] = {}

    def take(self, host: str, first: int, *, is_idle: bool) -> int | None:
        """Chooses the queued call that suits a host best, marks it as taken, and returns its position.

        The host gets a call whose data or related calls are there, or else begins a new family of related calls.
        Failing that, it steals from another host if it `is_idle`, and gets None if not. `first` is the position of the
        first queued call that is not taken.
        """
        if not (self._piles or self._new_families):
            self._sort_from(first)
        if not (is_idle or host in self._piles or self._new_families):
            return None
        pile = self._piles.pop(host, None) or (self._new_families.popleft() if self._new_families else self._split())
        position = pile.pop(0).position
        if pile:
            self._piles[host] = pile
        self.taken.add(position)
        return position

    def _split(self) -> list[_Call]:
        """Steals work for an idle host: takes the end of the largest pile, cut between distant relatives near the
        middle.
        """
        host, pile = max(self._piles.items(), key=lambda item: (len(item[1]), item[1][-1].distance))
        if len(pile) == 1:
            return self._piles.pop(host)

        def harm(cut: int) -> tuple[int, int]:
            """Ranks a cut by how many later calls need results from both sides, then by how uneven it is."""
            return len(set(pile[cut - 1].readers).intersection(pile[cut].readers)), abs(2 * cut - len(pile))

        cut = min(range(1, len(pile)), key=harm)
        self._piles[host] = pile[:cut]
        return pile[cut:]

    def _sort_from(self, first: int) -> None:
        """Sorts the next `SPAN` queued calls into piles by their best host. Calls without one form new families."""
        job = self._job
        families: dict[tuple[TaskId, int], list[_Call]] = {}
        positions = job.positions_of(QUEUED, start=first, stop=first + SPAN)
        calls = [TaskId(job.id, job.first + position) for position in positions]
        sources = [sources_of(self._state, call)[:MOST_PARTNERS] for call in calls]
        uses = Counter((one.job, one.task) for each in sources for one in each)
        for call, of_call in zip(calls, sources, strict=True):
            path = [call]
            while len(path) <= _LEVELS and (reader := reader_of(self._state, path[-1])) is not None:
                path.append(reader)
            # An argument that calls share is no reason to prefer one of them.
            host, distance = self._home(path, tuple(one for one in of_call if uses[one.job, one.task] == 1))
            pile = self._piles.setdefault(host, []) if host else families.setdefault((path[-1], len(path)), [])
            pile.append(_Call(distance, tuple(reversed(path[1:])), call.task - job.first))
        self._new_families.extend(families.values())
        for pile in (*self._piles.values(), *families.values()):
            pile.sort()

    def _home(self, path: list[TaskId], sources: tuple[Source, ...]) -> tuple[str, int]:
        """Returns the best host for `path[0]` and its `_Call.distance`. The path continues with the readers of the
        call's result. The host is empty if no related call has been placed.
        """
        if arguments := large_results(self._state, sources):
            bytes_by_host = bytes_on_hosts(arguments + partners_of(self._state, path[0]), self._offers)
            return bytes_by_host.most_common(1)[0][0], 0
        for distance, reader in enumerate(path[1:], 1):
            if host := self._meeting_host(reader, distance):
                return host, distance
        return "", len(path)

    def _meeting_host(self, reader: TaskId, levels: int) -> str:
        """Returns the first host that has run a call whose result `reader` takes; `""` if there is none.

        Unplaced calls are followed up to `levels` back. Answers are cached for the round.
        """
        if (reader, levels) not in self._meeting_hosts:
            hosts = (self._host_of(TaskId(one.job, one.task), levels) for one in sources_of(self._state, reader))
            self._meeting_hosts[reader, levels] = next(filter(None, hosts), "")
        return self._meeting_hosts[reader, levels]

    def _host_of(self, call: TaskId, levels: int) -> str:
        """Returns the host of a call. For an unplaced call, follows first sources up to `levels` back; else empty."""
        job = self._state.jobs.get(call.job)
        if job is None:
            return ""
        if (attempt := job.running.get(call.task) or job.outcome(call.task)) is not None:
            return attempt.host
        sources = sources_of(self._state, call) if levels > 1 else ()
        return self._host_of(TaskId(sources[0].job, sources[0].task), levels - 1) if sources else ""
