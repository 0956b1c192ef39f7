"""Chooses which running tasks end to make room for jobs that preempt. [pure]

A job preempts only if it was asked to, only tasks of lower priority, and only tasks that may run again elsewhere. Of
the hosts that it fits, the one that loses least is chosen: the lowest priority first, then the tasks that began last. A
preempted task is warned, has its grace time, and goes back to the queue without using up a retry.

This is looked at when a round could place nothing more. A job that comes first and does not preempt would take the room
that is made, so nothing is ended for the jobs behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.scheduler.candidates import HostCandidate, HostOffer
from depalma.master.scheduler.lent_slots import keeping_slots, waiting_tasks
from depalma.master.scheduler.placement import candidates_of, numbers_of
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import may_start
from depalma.master.state.queue.gpus import Taken
from depalma.master.state.queue.ready_jobs import JobClass, PriorityLevel
from depalma.master.state.queue.resource_requests import ResourceRequest, held
from depalma.master.state.queue.storage_holds import resuming_positions
from depalma.master.state.queue.user_shares import UserUsage
from depalma.model import AttemptRef

#: Waiting tasks for which room is made at a time.
MOST = 32
#: Tasks that are named to users.
_NAMED = 5


#: What it costs to end an attempt: the priority first, then how long it has run.
Loss = tuple[int, float, AttemptRef]


class Eviction(NamedTuple):
    """Why a host was told to end an attempt that is to run elsewhere."""

    reason: str = ""  #: empty if it was not told so
    for_job: int = 0  #: the job that preempts it, if one does


class Preemption(Struct, frozen=True):
    """Attempts on a host that are to end, and why."""

    host: str
    refs: tuple[AttemptRef, ...]
    reason: str
    for_job: int = 0


def preemptions(
    state: ClusterState, hosts: Mapping[str, HostOffer], ending: Collection[AttemptRef], paused: Collection[int] = ()
) -> Iterator[Preemption]:
    """Yields the attempts to preempt now, so that waiting jobs of higher priority get room.

    `ending` are attempts that were told to end already; their room counts as free. `paused` are jobs that have just
    failed; nothing is preempted for them, as they might not take the room.
    """
    if not state.ready.preempting:
        return
    waiting = waiting_tasks(state, hosts)
    keeping = keeping_slots((task for task in waiting if not task.children.on_hosts), hosts)
    lending = {task.ref for task in waiting} - {task.ref for task in keeping}
    freed_hosts = [_FreedHost(state, candidate, ending, lending) for candidate in candidates_of(state, hosts)]
    state.host_index.begin(state.hosts)
    left = MOST
    for priority in state.ready.priorities():
        level = state.ready.levels[priority]
        if left <= 0 or _is_held_up(state, level, freed_hosts):
            return
        for job_class in level.classes.values():
            if left > 0 and job_class.request.preempts and any(_wanted(state, job_class, left)):
                requests = job_class.request.variants
                fitting = [
                    (request, freed)
                    for request in requests
                    for freed in freed_hosts
                    if may_start(request, freed.host, freed.slots)
                ]
                for job in _wanted(state, job_class, left):
                    if job in paused:
                        continue
                    left -= job_class.request.gang or 1
                    found = _make_room_for_all(fitting, job_class, f"preempted by job {job} of priority {priority}")
                    yield from (replace(each, for_job=job) for each in found)


def highest_preempting(state: ClusterState) -> float:
    """Returns the highest priority of a ready job that preempts, fits some host and is within its limits; else -inf."""
    for priority in state.ready.priorities() if state.ready.preempting else ():
        for job_class in state.ready.levels[priority].classes.values():
            fitting = numbers_of(state.host_index.of(job_class, state.hosts)) if job_class.request.preempts else ()
            hosts = (state.host_index.host(number, state.hosts) for number in fitting)
            slots = min(request.slots for request in job_class.request.variants)
            if any(host.slots >= slots for host in hosts) and any(_wanted(state, job_class, 1)):
                return priority
    return -inf


def ending_lines(
    state: ClusterState, job: Job, index: int | None, why_ending: Callable[[str, AttemptRef], Eviction]
) -> Iterator[str]:
    """Yields lines for `why -v` about preemption: that the task was told to end, or which tasks end for this job.

    `why_ending` is what the leader knows: why a host was told to end an attempt.
    """
    if index is None and job.total == 1:
        index = job.first
    attempt = job.running.get(index) if index is not None else None
    if index is not None and attempt is not None:
        if reason := why_ending(attempt.host, (job.id, index, attempt.number)).reason:
            yield f"told to end within {job.spec.grace_s:g} s: {reason}"
    elif job.request.preempts and job.ready:
        candidates = [
            f"task {ref[0]}.{ref[1]} on {host.name}"
            for host in state.hosts.values()
            for ref in host.attempts
            if why_ending(host.name, ref).for_job == job.id
        ]
        if candidates:
            more = f" and {len(candidates) - _NAMED} more" if len(candidates) > _NAMED else ""
            yield f"room is made for it; told to end: {', '.join(candidates[:_NAMED])}{more}"


class _FreedHost:
    """A host as it will be once the attempts that were told to end are gone."""

    def __init__(
        self,
        state: ClusterState,
        candidate: HostCandidate,
        ending: Collection[AttemptRef],
        lending: Collection[AttemptRef],
    ) -> None:
        self.state = state
        self.lending = lending  #: waiting tasks whose slots are free already
        self.host = host = candidate.host
        self.slots = candidate.slots
        self.limit = candidate.limit  #: the rest is left to something else; so are GPUs in `taken`
        self.used = sum(self.request_of(ref).slots for ref in host.holders()) if lending else host.used
        self.taken = dict(candidate.taken)
        self.left: list[AttemptRef] = []  #: attempts that can be preempted, the cheapest first
        for worker in host.workers.values():
            for name, number in () if worker.calls else held(worker.needs, worker.gpus):
                self.taken[name] -= number  # The dispatcher retires idle workers, so nothing is preempted for them.
        for ref in host.holders():
            if ref in ending:
                self.give_back(ref)
            elif state.jobs[ref[0]].spec.restartable:
                self.left.append(ref)
        self.left.sort(key=self.loss)
        self._asked: tuple[ResourceRequest, int] | None = None  #: the request and priority that `_cost` is cached for
        self._cost: tuple[list[Loss], list[AttemptRef]] | None = None

    def loss(self, ref: AttemptRef) -> Loss:
        """Returns the cost of preempting an attempt, as a sort key: the lowest priority and the latest start cost
        least.
        """
        return self.state.jobs[ref[0]].spec.priority, -self.host.attempts[ref].assigned_at, ref

    def give_back(self, ref: AttemptRef) -> None:
        """Counts an attempt's slots and resources as free."""
        request = self.request_of(ref)
        self.used -= request.slots
        for name, number in held(request.needs, self.host.attempts[ref].gpus):
            self.taken[name] -= number

    def request_of(self, ref: AttemptRef) -> ResourceRequest:
        """Returns what an attempt on this host takes. A parent that has lent its slots takes none."""
        request = self.state.jobs[ref[0]].request_of(self.host.attempts[ref])
        return request._replace(slots=0) if ref in self.lending else request

    def take(self, request: ResourceRequest) -> None:
        """Books the slots and resources of a task for which room is made."""
        self._asked = None
        self.used += request.slots
        for name, number in self.host.claim(request, self.taken):
            self.taken[name] = self.taken.get(name, 0) + number

    def save(self) -> tuple[float, Taken, list[AttemptRef]]:
        """Returns a copy of the host's bookings, so that `restore` can undo the trial placement of a gang."""
        return self.used, dict(self.taken), list(self.left)

    def restore(self, saved: tuple[float, Taken, list[AttemptRef]]) -> None:
        """Goes back to the bookings that `save` has returned, and invalidates the cached cost."""
        self._asked = None
        self.used, self.taken, self.left = saved

    def fits(self, request: ResourceRequest, used: float, taken: Taken) -> bool:
        """Returns whether a task may start there beside what is used and taken."""
        # A wide task may have a host that has nothing else of ours, however busy it is.
        return (not used or used + request.slots <= self.limit) and self.host.has_room(request, taken)

    def victims(self, request: ResourceRequest, priority: int) -> list[AttemptRef] | None:
        """Returns the attempts of lower priority to preempt so that the request fits; None if no choice is enough."""
        jobs, used, taken = self.state.jobs, self.used, dict(self.taken)

        def count(ref: AttemptRef, times: int) -> None:
            """Adds an attempt's slots and resources to the trial totals (`times` 1), or takes them out (-1)."""
            nonlocal used
            request = self.request_of(ref)
            used += times * request.slots
            for name, number in held(request.needs, self.host.attempts[ref].gpus):
                taken[name] += times * number

        chosen: list[AttemptRef] = []
        for ref in self.left:
            if self.fits(request, used, taken) or jobs[ref[0]].spec.priority >= priority:
                break
            chosen.append(ref)
            count(ref, -1)
        if not self.fits(request, used, taken):
            return None
        # The greedy choice may be too large. Spare each victim without whose end the request still fits.
        needed = []
        for ref in chosen:
            count(ref, 1)
            if not self.fits(request, used, taken):  # what does not help stays
                needed.append(ref)
                count(ref, -1)
        return needed

    def cost(self, request: ResourceRequest, priority: int) -> tuple[list[Loss], list[AttemptRef]] | None:
        """Returns what it costs to make room for a task, dearest first, and what has to end; None if nothing helps.
        Computed again only when the host has changed: of a thousand hosts one is chosen for each task."""
        if self._asked != (request, priority):
            victims = self.victims(request, priority)
            self._cost = (sorted(map(self.loss, victims), reverse=True), victims) if victims else None
            self._asked = request, priority
        return self._cost


def _is_held_up(state: ClusterState, level: PriorityLevel, freed_hosts: list[_FreedHost]) -> bool:
    """Returns whether a job of this priority that does not preempt would take the room made for a later job."""
    widest = max((freed.slots for freed in freed_hosts), default=0)
    return any(
        any(
            may_start(request, freed.host, freed.slots)
            for freed in freed_hosts
            for request in job_class.request.variants
        )
        for job_class in level.classes.values()
        if not job_class.request.preempts
        and any(request.slots <= widest for request in job_class.request.variants)
        and state.host_index.of(job_class, state.hosts)  # most job classes of a long queue fit no host at all
        and all(state.limits.room(gate) > 0 for gate in job_class.gates)
        and any(_room_of_user(state, job_class, queue.usage) > 0 for queue in job_class.queues.values())
    )


def _room_of_user(state: ClusterState, job_class: JobClass, usage: UserUsage) -> int:
    """Returns how many tasks the user's limit and all quotas that the job class is under let the user start."""
    holders = [("user", usage.name), *(gate[:2] for gate in job_class.gates)]
    of_quotas = max(state.quotas.room(holders, request) for request in job_class.request.variants)
    return min(state.limits.room_of_user(usage), of_quotas)


def _wanted(state: ClusterState, job_class: JobClass, most: int) -> Iterator[int]:
    """Yields a job's id once for each task or gang of the class that limits allow to start, up to `most` tasks."""
    size = job_class.request.gang or 1
    room = min([max(most, size) if most > 0 else 0, *(state.limits.room(gate) for gate in job_class.gates)])
    for queue in job_class.queues.values():
        of_user = _room_of_user(state, job_class, queue.usage)
        for number in queue.jobs:
            job = state.jobs[number]
            limit = job.spec.max_running
            tasks = min(room, of_user, limit - len(job.running) if limit else job.queued)
            if job.resumes_despite_hold:
                tasks = min(tasks, len(resuming_positions(job)))
            if room <= 0 or of_user <= 0:
                break
            room, of_user = room - tasks, of_user - tasks
            for _ in range(tasks // size):
                yield number


def _make_room_for_all(
    fitting: list[tuple[ResourceRequest, _FreedHost]], job_class: JobClass, reason: str
) -> list[Preemption]:
    """Returns the preemptions that make room for one task or one whole gang of the job class.

    If a gang does not fit entirely, nothing is preempted. `fitting` pairs each alternative with the hosts it fits.
    """
    before = [freed.save() for _, freed in fitting] if job_class.request.gang else []
    found: list[Preemption] = []
    open_to = fitting
    for _ in range(job_class.request.gang or 1):
        made = _make_room(open_to, job_class, reason)
        if made is None and job_class.request.gang:
            for (_, freed), saved in zip(fitting, before, strict=True):
                freed.restore(saved)
            return []
        found += [made] if made is not None and made.refs else []
        if made is not None and job_class.request.one_per_host:
            open_to = [(request, freed) for request, freed in open_to if freed.host.name != made.host]
    return found


def _make_room(
    fitting: list[tuple[ResourceRequest, _FreedHost]], job_class: JobClass, reason: str
) -> Preemption | None:
    """Books room for one task on the host where that costs least, and returns the attempts to preempt there.

    The preemption has no attempts if a host has room already. Returns None if no room can be made.
    """
    for request, freed in fitting:
        if freed.fits(request, freed.used, freed.taken):
            freed.take(request)
            return Preemption(freed.host.name, (), reason)
    best: tuple[list[Loss], ResourceRequest, _FreedHost, list[AttemptRef]] | None = None
    for request, freed in fitting:
        cost = freed.cost(request, job_class.priority)
        if cost is not None and (best is None or cost[0] < best[0]):
            best = cost[0], request, freed, cost[1]
    if best is None:
        return None
    _, request, freed, victims = best
    for ref in victims:
        freed.give_back(ref)
        freed.left.remove(ref)
    freed.take(request)
    return Preemption(freed.host.name, tuple(sorted(victims)), reason)
