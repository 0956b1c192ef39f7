"""A host as one round of dispatch sees it: what it offers, what is placed there, and what it is reserved for. [pure]"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from math import inf

from msgspec import Struct

from depalma.master.scheduler.foreign_load import allowed, least
from depalma.master.state.commands import AssignTasks
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gpus import Taken, without
from depalma.master.state.queue.label_constraints import holds, rule_of
from depalma.master.state.queue.resource_requests import GPUS, MEMORY, ResourceRequest
from depalma.model import AttemptRef, Load
from depalma.model.machines.gpu_fractions import WHOLE

#: The time to signal, kill, report and record a task that has reached its time limit.
SLACK_S = 2.0


class HostOffer(Struct, frozen=True, gc=False):
    """What a connected host offers, as the leader knows it beyond the state."""

    incarnation: str
    slots: int
    ahead: int = 0  #: most slots' worth of tasks that may wait there beyond the slots; 0 = none
    load: Load = Load()
    foreign: float = 0.0  #: share of its CPUs that something else uses, 0 to 1
    holds: Collection[str] = ()  #: digests of large files that are there
    busy_gpus: tuple[int, ...] = ()  #: those without a task that something else uses
    filled_gpus: tuple[int, ...] = ()  #: those of which processes that are no tasks have much memory
    crowded_gpus: tuple[int, ...] = ()  #: those of them where that memory cannot be the tasks' own

    def closed_gpus(self, taken: Taken) -> tuple[int, ...]:
        """Returns the GPUs that no further task gets. Tasks may have ended since the offer was made."""
        used = {*self.busy_gpus, *self.filled_gpus}
        return tuple(sorted(gpu for gpu in used if not taken.get(gpu) or gpu in self.crowded_gpus))


class HostCandidate:
    """A host in this round, with what is placed there."""

    __slots__ = (
        "ahead", "ahead_refs", "alternatives", "avoid", "calls", "cpu", "free_refs", "gang_refs", "gpus", "holds",
        "host", "incarnation", "limit", "names_gpus", "number", "preferred_refs", "reserved", "retired", "short_slots",
        "slots", "taken", "used", "was",
    )  # fmt: skip

    def __init__(self, host: Host, offer: HostOffer, least_busy: float, number: int = 0, lent: float = 0) -> None:
        self.host = host
        self.number = number  #: the host's bit in the `HostIndex`
        self.incarnation = offer.incarnation
        self.slots = offer.slots
        self.limit = allowed(offer.slots, offer.foreign, least_busy)  #: slots that may be used now
        self.ahead = offer.ahead  #: most slots' worth of tasks that may be queued beyond the slots
        self.holds = offer.holds  #: digests of the large files that the host has
        self.cpu = offer.load.cpu_percent
        self.used: float = host.used - lent
        self.was = self.used  #: the used slots when the round began
        self.taken = host.taken  #: replaced when something is placed, never changed
        self.avoid: tuple[int, ...] = ()  #: GPUs that other programs use, and no further task gets
        if offer.busy_gpus or offer.filled_gpus:
            given = host.offered_gpus  # the machine may have more than it was said to have
            self.avoid = tuple(gpu for gpu in offer.closed_gpus(host.taken) if gpu in given)
            self.taken = without(host.taken, self.avoid)
            self.taken[GPUS] = host.taken.get(GPUS, 0) + sum(WHOLE - host.taken.get(gpu, 0) for gpu in self.avoid)
        self.reserved: Reservation | None = None  #: for a task that needs much
        self.short_slots: float = -1  #: slots that short tasks hold; -1 = not counted yet
        self.gpus: dict[AttemptRef, tuple[int, ...]] = {}  #: the GPUs of each attempt that is placed here
        self.names_gpus = False  #: the assignments must name each task's GPUs; see `named_gpus`
        self.free_refs: list[AttemptRef] = []
        self.gang_refs: list[AttemptRef] = []  #: in free slots, with the rest of their gangs
        self.ahead_refs: list[AttemptRef] = []
        self.calls: dict[AttemptRef, list[AttemptRef]] = {}  #: for kept workers, by their names
        self.retired: list[AttemptRef] = []  #: the kept workers that are to yield
        #: Attempts in free slots that were placed for a special reason, by that reason and their alternative.
        self.preferred_refs: dict[tuple[str, int], list[AttemptRef]] = {}
        self.alternatives: dict[AttemptRef, int] | None = None  #: as which alternative, where it is one

    def takes(self, request: ResourceRequest) -> bool:
        """Returns whether the host has enough slots in all for the request, and its connected agent is the recorded
        one.
        """
        return self.slots >= request.slots and self.host.incarnation == self.incarnation

    def take(self, request: ResourceRequest, ref: AttemptRef) -> None:
        """Books the GPUs, memory and other resources of a task that is placed here. The caller books the slots."""
        gpus = self.host.choose_gpus(request, self.taken)
        if gpus:
            self.gpus[ref] = gpus
            self.names_gpus |= self.host.cards_differ_for(request) or dict(request.needs)[GPUS] < WHOLE
        taken = dict(self.taken)
        for name, number in self.host.held_with(request, gpus or ()):
            taken[name] = taken.get(name, 0) + number
        self.taken = taken

    def named_gpus(self, refs: Iterable[AttemptRef]) -> tuple[tuple[int, ...], ...]:
        """Returns the GPUs that were chosen for each attempt, or `()` if the state can choose them in any order."""
        # Assignments are applied in another order than they were planned, in which GPU fractions may not fit.
        return tuple(self.gpus.get(ref, ()) for ref in refs) if self.names_gpus else ()

    def held(self, ref: AttemptRef, request: ResourceRequest) -> Iterable[tuple[str | int, int]]:
        """Returns the resources, other than slots, that an attempt which runs or was placed here holds."""
        attempt = self.host.attempts.get(ref)
        return self.host.held_with(request, attempt.gpus if attempt is not None else self.gpus.get(ref, ()))

    def request_of(self, ref: AttemptRef, job: Job) -> ResourceRequest:
        """Returns what an attempt that runs or was placed here takes."""
        if not job.requests_differ:
            return job.request
        attempt = self.host.attempts.get(ref)
        if attempt is not None:
            return job.request_of(attempt)
        return job.request.variants[(self.alternatives or {}).get(ref, 0)]

    def note_alternative(self, ref: AttemptRef, alternative: int) -> None:
        """Records which of its job's alternative resource requests an attempt that was placed here runs with."""
        if self.alternatives is None:
            self.alternatives = {}
        self.alternatives[ref] = alternative

    def refs(self, request: ResourceRequest, *, near: bool = False, alternative: int = 0) -> list[AttemptRef]:
        """Returns the list to which a newly placed task is added. Each list becomes one assignment, with its own
        reason.

        `near` says that the host was chosen for the task's data. `alternative` is the one that the task runs as.
        """
        named = [f"as alternative {alternative}"] * bool(alternative)
        if near:
            return self.preferred_refs.setdefault(("; ".join(["its data is there already", *named]), alternative), [])
        if not request.prefer and not request.pack:
            return self.preferred_refs.setdefault((named[0], alternative), []) if alternative else self.free_refs
        preferred = [text for text in request.prefer if holds(rule_of(text), self.host.labels)]
        reasons = [f"as preferred: {', '.join(preferred)}"] * bool(preferred) + ["packed: fullest"] * request.pack
        reasons = [*(reasons or ["nothing of what was preferred"]), *named]
        return self.preferred_refs.setdefault(("; ".join(reasons), alternative), [])

    def commands(self, hosts: int, now: float, term: int) -> Iterator[AssignTasks]:
        """Yields the assignments for this host, each with the reason that users see. `hosts` is how many had room."""
        name, level = self.host.name, self.host.priority
        full = f"least full of {hosts} host{'s' * (hosts > 1)} with room, priority level {level}"
        free = max(0, self.limit - self.was)
        if self.limit < self.slots:
            full += f"; {self.slots - self.limit} slots left to what else runs there"

        def command(refs: list[AttemptRef], reason: str, alternative: int = 0) -> AssignTasks:
            gpus = self.named_gpus(refs) if self.names_gpus else ()
            return AssignTasks(term, name, self.incarnation, tuple(refs), now, reason, self.avoid, gpus, alternative)

        if self.free_refs:
            yield command(self.free_refs, f"{free:g} of {self.slots} slots were free; {full}")
        for (why, alternative), refs in self.preferred_refs.items():
            yield command(refs, f"{free:g} of {self.slots} slots were free; {why}; priority level {level}", alternative)
        if self.ahead_refs:
            yield command(self.ahead_refs, f"queued ahead: short tasks, all {self.slots} slots taken; {full}")
        for worker, refs in self.calls.items():
            reason = f"the worker of task {worker[0]}.{worker[1]} has kept its state"
            yield AssignTasks(term, name, self.incarnation, tuple(refs), now, reason, worker=worker)

    def placed(self) -> Iterator[AttemptRef]:
        """Yields the attempts that this round has placed in the host's free slots, not those that are queued ahead."""
        yield from self.free_refs
        yield from self.gang_refs
        for refs in self.preferred_refs.values():
            yield from refs

    def live(self, now: float) -> Iterator[tuple[AttemptRef, float]]:
        """Yields each attempt that holds resources on the host or was placed there in this round, with its
        start time."""
        for ref, attempt in self.host.holders().items():
            yield ref, attempt.assigned_at if attempt.started_at is None else attempt.started_at
        for ref in self.placed():
            yield ref, now


class Reservation:
    """What a host is reserved for."""

    __slots__ = ("gives_back", "request", "start_at", "tasks")

    def __init__(self, request: ResourceRequest, start_at: float, gives_back: float, tasks: int = 1) -> None:
        self.request = request
        self.tasks = tasks  #: how many tasks with the request must start here at once
        self.gives_back = gives_back  #: the fewest slots that the end of any attempt on the host frees
        self.start_at = start_at  #: when the task can start at the latest; inf = that is not known

    def admits(self, request: ResourceRequest, candidate: HostCandidate, now: float) -> bool:
        """Returns whether a task that fits the reserved host now can run there without delaying the waiting task."""
        if request == self.request:
            return True
        if request.ends_within_s and self.start_at < inf and now + request.ends_within_s + SLACK_S <= self.start_at:
            return True
        kept = dict(self.request.needs)
        slots = self.request.slots * self.tasks
        if not candidate.host.has_room(self.request, candidate.taken):
            # An attempt must end anyway to free resources, and that also frees its slots.
            slots -= min(slots, self.gives_back)
        if candidate.used + request.slots + slots > candidate.slots:
            return False
        host, taken = candidate.host, candidate.taken
        needs = dict(request.needs)
        if needs and (memory_bytes := host.memory_for(request, taken)):
            needs[MEMORY], kept[MEMORY] = memory_bytes, host.memory_for(self.request, taken)
        return all(
            self._leaves_gpus(request, candidate)
            if name == GPUS
            else number + kept.get(name, 0) * self.tasks <= host.free(request, name, taken)
            for name, number in needs.items()
        )

    def _leaves_gpus(self, request: ResourceRequest, candidate: HostCandidate) -> bool:
        """Returns whether a task leaves enough GPUs for the reservation, or takes only GPUs that it cannot use."""
        host, parts = candidate.host, dict(self.request.needs).get(GPUS, 0)
        gpus = host.choose_gpus(request, candidate.taken) or ()
        if not parts or host.gpu_fit(self.request).parts.keys().isdisjoint(gpus):
            return True
        taken = dict(candidate.taken)
        for name, number in host.held_with(request, gpus):
            taken[name] = taken.get(name, 0) + number
        return host.free(self.request, GPUS, taken) >= parts * self.tasks


def reduced_slots(hosts: Mapping[str, HostOffer]) -> dict[str, int]:
    """Returns the slots that tasks may use on each host where other programs leave them fewer than it has."""
    least_share = least(host.foreign for host in hosts.values())
    usable = {name: allowed(host.slots, host.foreign, least_share) for name, host in hosts.items()}
    return {name: slots for name, slots in usable.items() if slots < hosts[name].slots}


def busy_lines(hosts: Mapping[str, HostOffer]) -> Iterator[str]:
    """Yields a line for each host whose slots or GPUs are reduced because other programs use them."""
    reduced = reduced_slots(hosts)
    for name, host in sorted(hosts.items()):
        if slots := reduced.get(name):
            yield f"{name}: something else uses {host.foreign:.0%} of its CPUs, so {slots} of {host.slots} slots"
        if gpus := host.closed_gpus({}):
            yield f"{name}: something else uses GPU {', '.join(map(str, gpus))}"
