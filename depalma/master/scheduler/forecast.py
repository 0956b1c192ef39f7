"""Estimates when a job starts, from how long tasks have taken. [pure]

A task needs several capacities: the slots of the hosts that it fits, what is counted there, and each limit and quota
that it is under. Each has a `CapacityTimeline`. What runs gives its part back when it ends; what comes before the job
(`queue_ahead.py`) takes it. A timeline is worked off at its full width, so the job gets its part when the work before
it is done: right for tasks of one slot, about right for others. The job starts when the last of its timelines has room
for a task, and some host has.

An estimate, never a promise: nothing that decides looks at it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import copy
from math import inf
from statistics import fmean

from msgspec import Struct

from depalma.master.scheduler.candidates import HostCandidate, HostOffer
from depalma.master.scheduler.placement import candidates_of
from depalma.master.scheduler.queue_ahead import (
    Before,
    LimitedWork,
    QueuedWork,
    TaskDurations,
    before,
    bounds,
    held_apart,
    typical,
)
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import moment
from depalma.master.state.queue.concurrency_limits import counted
from depalma.master.state.queue.eligibility import misfit
from depalma.master.state.queue.quotas import Holder, amount, holders_of, in_units
from depalma.model import MAX_TASKS
from depalma.model.jobs import wants_gpus

#: How far a chain of jobs that wait for each other is followed, and how many of them are looked at in all.
_MOST_LINKS = 20
_MOST_SOURCES = 20
#: Each dependency costs a scan of the queue, so none is followed once so many queued jobs were read.
_MOST_QUEUED = 5_000
#: Jobs that are named one by one.
_NAMED = 3
#: How much of something a task of a job takes.
_Takes = Callable[[Job], float]
#: Amounts that differ by less are equal: they are sums of parts of slots.
_EQUAL = 1e-6


class Forecast(Struct, frozen=True):
    """The estimated start of a job's first waiting task (None if unknown), with an explanation for the user."""

    at: float | None
    why: str

    def line(self) -> str:
        """Returns it as a line of `why -v`."""
        if self.at is None:
            return f"nobody can say when it starts: {self.why}"
        return f"starts about {moment(self.at)}: {self.why}"


class Forecaster:
    """Makes forecasts for the state of this moment, which it does not change."""

    def __init__(
        self,
        state: ClusterState,
        hosts: Mapping[str, HostOffer],
        mean_s: Mapping[int, float],
        now: float,
        limits_s: Mapping[int, float] = {},
    ) -> None:
        self._state = state
        self._now = now
        self._durations = TaskDurations(mean_s, limits_s)
        self._candidates = candidates_of(state, hosts)
        self._runs = {
            candidate.host.name: [
                (state.jobs[ref[0]], self._durations.end(state.jobs[ref[0]], began_at, now))
                for ref, began_at in candidate.live(now)
            ]
            for candidate in self._candidates
        }
        self._fits: dict[Job, list[HostCandidate]] = {}
        self._known: dict[int, tuple[list[QueuedWork], list[LimitedWork]]] = {}  #: what comes before a job
        self._ends: dict[tuple[int, bool], float] = {}  #: of jobs that are waited for, see `_end`
        #: jobs of the queue that were looked at, and about as many as the job that is asked about will add
        self._queued = sum(len(each.classes) for each in state.ready.levels.values())
        state.host_index.begin(state.hosts)

    def start(self, job: Job) -> Forecast:
        """Estimates when the job's first waiting task starts. Of several alternatives, the earliest counts."""
        if job.request.alternatives:
            found = [self.start(each) for each in _one_alternative_each(job)]
            return min(found, key=lambda one: inf if one.at is None else one.at)
        if job.held or job.suspension is not None:
            return Forecast(None, "it is held until it is released" if job.held else "it is suspended")
        if not job.queued:
            return Forecast(None, "it has no task that waits")
        if job.waits_for_storage:
            return Forecast(None, "it goes on when stored data has been removed")
        if not self._fitting(job):
            return Forecast(None, "no host that is connected fits it")
        at = self._start(job, _MOST_LINKS)
        if at == inf:
            return Forecast(None, self._unknown(job))
        work, held = self._before(job)
        tasks = round(sum(each.tasks for each in [*work, *(each for group in held for each in group.work)]))
        first = f"{tasks} tasks that wait come before it" if tasks else "nothing that waits comes before it"
        return Forecast(at, f"{first}; by how long tasks have taken")

    def _unknown(self, job: Job) -> str:
        """Returns why a job's start cannot be estimated, naming the jobs before it whose run time is unknown."""
        running = {
            each for candidate in self._fitting(job) for each, end in self._runs[candidate.host.name] if end == inf
        }
        work, held = self._before(job)
        waiting = {each.job for each in [*work, *(each for group in held for each in group.work)]}
        waiting |= {self._state.jobs[one.job] for one in job.unmet if one.job in self._state.jobs}
        missing = sorted(each.id for each in running | waiting if self._durations.of(each) == inf)
        if not missing:
            return "what it waits for has no end that can be told"
        more = f" and {len(missing) - _NAMED} more" * (len(missing) > _NAMED)
        names = ", ".join(map(str, missing[:_NAMED])) + more
        return f"no task of job{'s' * (len(missing) > 1)} {names} has ended yet, and there is no time limit"

    # ------------------------------------------------------------ times

    def _start(self, job: Job, links: int) -> float:
        """Returns when the job's first waiting task starts, or inf. Follows dependencies at most `links` deep."""
        at = max(self._now, job.spec.start_at if job.asleep else 0.0)
        for one in job.unmet:
            source = self._state.jobs.get(one.job)
            if source is not None and not (one.each and job.queued > job.blocked):
                at = max(at, self._end(source, links - 1, first=one.each))
        if at == inf or (links < _MOST_LINKS and self._queued > _MOST_QUEUED):
            return inf
        fitting = self._fitting(job)
        at = max([at, *(level(timeline, self._now) for timeline in self._timelines(job, fitting))])
        if job.spec.hosts:
            rooms_at = sorted(self._room_on(job, candidate) for candidate in fitting)
            return max(at, rooms_at[job.spec.hosts - 1]) if len(rooms_at) >= job.spec.hosts else inf
        if job.request.gang:
            return at
        room_at = inf
        for candidate in fitting:
            room_at = min(room_at, self._room_on(job, candidate))
            if room_at <= at:
                return at
        return room_at

    def _end(self, job: Job, links: int, *, first: bool) -> float:
        """Returns when a job that another one waits for ends; with `first`, when its first task does.

        Results are cached, because the number of paths through a dependency graph can be exponential.
        """
        key = job.id, first
        if key not in self._ends:
            if len(self._ends) >= _MOST_SOURCES:
                return inf
            self._ends[key] = inf
            self._ends[key] = self._look_at_end(job, links, first=first)
        return self._ends[key]

    def _look_at_end(self, job: Job, links: int, *, first: bool) -> float:
        """Estimates the end of a job, or of its `first` task, from its running and queued tasks; inf if unknown."""
        if job.is_final or (first and len(job.done)):
            return self._now
        if job.waits_for_storage:
            return inf
        ends = [
            self._durations.end(job, attempt.started_at or attempt.assigned_at, self._now)
            for attempt in job.running.values()
        ]
        if first and ends:
            return min(ends)
        if job.queued and links > 0:
            mean_s = self._durations.of(job)
            rounds = 1 if first else -(-job.queued // self._breadth(job))
            ends.append(self._start(job, links) + rounds * mean_s)
        elif job.queued:
            return inf
        return max(ends, default=inf)  # an open job without tasks ends when somebody says so

    def _breadth(self, job: Job) -> int:
        """Returns how many tasks of the job run at once when nothing else does."""
        slots = sum(candidate.slots for candidate in self._fitting(job))
        limits = [job.spec.max_running or MAX_TASKS, *(bound for _, bound in bounds(self._state, job))]
        return max(1, min(int(slots / job.request.slots), *limits))

    def _room_on(self, job: Job, candidate: HostCandidate) -> float:
        """Returns when a host's running tasks leave room for a task of the job, ignoring the queue; else inf."""
        at = max(level(timeline, self._now) for timeline in self._of_hosts(job, [candidate], 1))
        return max(at, self._gpus_on(job, candidate)) if wants_gpus(job.spec) else at

    def _gpus_on(self, job: Job, candidate: HostCandidate) -> float:
        """Returns when the host's GPUs have room for a task of the job; inf if that is unknown.

        Free fractions of different GPUs do not add up, so the running attempts are ended one by one until the task
        fits.
        """
        host, request, taken = candidate.host, job.request, dict(candidate.taken)
        jobs, ends = self._state.jobs, self._durations.end
        live = sorted((ends(jobs[ref[0]], began_at, self._now), ref) for ref, began_at in candidate.live(self._now))
        at = self._now
        while not host.has_room(request, taken) and live:
            at, ref = live.pop(0)
            for name, number in candidate.held(ref, candidate.request_of(ref, jobs[ref[0]])):
                taken[name] -= number
        return at if host.has_room(request, taken) else inf

    # ------------------------------------------------------------ timelines

    def _fitting(self, job: Job) -> list[HostCandidate]:
        """Returns the connected hosts that could run a task of the job if they were empty. Cached by job."""
        if job not in self._fits:
            self._fits[job] = [each for each in self._candidates if not misfit(job.request, each.host, each.slots)]
        return self._fits[job]

    def _timelines(self, job: Job, fitting: list[HostCandidate]) -> list[CapacityTimeline]:
        """Returns a timeline for each capacity that the job needs, filled with running and preceding work."""
        size = job.request.gang or 1
        on_hosts = list(self._of_hosts(job, fitting, size))
        everywhere = list(self._of_limits(job, size))
        work, held = self._before(job)
        bits = self._bits(fitting)
        for timeline in on_hosts:
            timeline.fill(work, held, self._now, lambda other: self._overlap(other, bits))
        for timeline in everywhere:
            timeline.fill(work, held, self._now, lambda other: 1.0)
        return [*on_hosts, *everywhere]

    def _of_hosts(self, job: Job, candidates: list[HostCandidate], size: int) -> Iterator[CapacityTimeline]:
        """Yields timelines of the slots and of each resource that `size` tasks of the job need on these hosts."""
        runs = [run for candidate in candidates for run in self._runs[candidate.host.name]]
        slots = sum(candidate.limit if len(candidates) > 1 else candidate.slots for candidate in candidates)
        yield CapacityTimeline(slots, job.request.slots * size, lambda other: other.request.slots, runs)
        for name, number in self._state.quotas.at_most(job.request).needs:
            others = sum(candidate.taken.get(name, 0) - candidate.host.taken.get(name, 0) for candidate in candidates)
            has = sum(candidate.host.capacity(name) for candidate in candidates) - others
            yield CapacityTimeline(has, number * size, _of(self._state, name), runs)

    def _of_limits(self, job: Job, size: int) -> Iterator[CapacityTimeline]:
        """Yields a timeline of the running tasks for each limit and quota on `size` tasks of the job."""
        state, runs = self._state, [run for found in self._runs.values() for run in found]
        for key, bound in bounds(state, job):
            if bound < MAX_TASKS:
                yield CapacityTimeline(bound, size, _under(key), runs)
        for holder in holders_of(job) if state.quotas else ():
            for name, most in state.quotas.of(holder).items():
                if need := amount(state.quotas.at_most(job.request), name) * size:
                    yield CapacityTimeline(in_units(name, most), need, _of(state, name, holder), runs)

    def _before(self, job: Job) -> tuple[list[QueuedWork], list[LimitedWork]]:
        """Returns the queued work that precedes a job: the unlimited work, and the groups that a limit holds back."""
        known = self._known.get(job.id)
        if known is not None:
            return known
        found = [*before(self._state, job, self._durations, self._now), *self._at_own_limit(job)]
        self._queued += len(found)
        others = typical([(each, tasks) for each, tasks in found if each.id != job.id])
        work = [QueuedWork(each, tasks, self._durations.of(each)) for each, tasks in others]
        known = self._known[job.id] = held_apart(self._state, work)
        return known

    def _at_own_limit(self, job: Job) -> Iterator[Before]:
        """Yields the preceding jobs that are at their `max_running`. They are not ready, but refill each slot they
        free.
        """
        running = {each.id: each for runs in self._runs.values() for each, _ in runs}
        for each in running.values():
            waits = each.queued > each.blocked and not each.ready and not each.held and not each.suspension
            if waits and not each.waits_for_storage and (each.spec.priority, -each.id) > (job.spec.priority, -job.id):
                yield each, each.queued - each.blocked

    def _bits(self, candidates: list[HostCandidate]) -> int:
        """Returns these hosts as a bit mask, with the bit numbers of the state's `HostIndex`."""
        numbers = self._state.host_index.numbers
        return sum(1 << numbers[candidate.host.name] for candidate in candidates)

    def _overlap(self, other: Job, bits: int) -> float:
        """Returns which fraction of the hosts that fit the job `other` are in the bit mask `bits`.

        That is taken as the fraction of its tasks which compete with the forecast job.
        """
        ready = other.queue is not None
        theirs = (
            self._state.host_index.of(other.queue.job_class, self._state.hosts)
            if ready
            else self._bits(self._fitting(other))
        )
        return (theirs & bits).bit_count() / theirs.bit_count() if theirs else 0.0


def _one_alternative_each(job: Job) -> Iterator[Job]:
    """Yields a shallow, read-only copy of the job for each alternative, with that alternative as its only request."""
    for request in job.request.variants:
        one = copy(job)
        one.request = request._replace(alternatives=())
        yield one


def _of(state: ClusterState, name: str, holder: Holder | None = None) -> _Takes:
    """Returns a function that gives a task's amount of the resource `name`, or 0 if it is not under
    `holder`'s quota."""
    sized = state.quotas.at_most
    return lambda other: amount(sized(other.request), name) if holder is None or holder in holders_of(other) else 0.0


def _under(key: tuple[str, str]) -> _Takes:
    """Returns a function that gives 1 for a job whose tasks count against the limit `key`, else 0."""
    kind, name = key
    return lambda other: float(other.spec.user == name if kind == "user" else key in counted(other))


class CapacityTimeline:
    """The use of one capacity, such as slots, memory or a limit, over time.

    `own` is what a task of the forecast job needs. `takes` returns what a task of any job takes. `runs` has the job and
    the expected end of each running task.
    """

    def __init__(self, size: float, own: float, takes: _Takes, runs: Iterable[tuple[Job, float]]) -> None:
        self.size = size
        self.own = own
        self.takes = takes
        #: when how much is given back, by which job
        self.ends = [(end, taken, job.id) for job, end in runs if (taken := takes(job))]
        self.work = 0.0  #: seconds times what is taken

    def fill(self, work: Iterable[QueuedWork], held: Iterable[LimitedWork], now: float, part: _Takes) -> None:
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
