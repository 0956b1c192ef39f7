"""Chooses the host for a task, among those that it fits. [pure]

The choice, in this order: how many of the job's preferences (`prefer`) the host meets, its priority level, whether it
has the job's data (`scheduler/data_locality.py`), how full it is (least full first; fullest first for jobs that
`pack`), its measured load, its name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from heapq import heapify
from itertools import islice

from msgspec import Struct

from depalma.model import AttemptRef, Load
from depalma.model.gpu_fractions import WHOLE
from depalma.scheduler.backfill import Reservation, Wait, wait_of
from depalma.scheduler.foreign_load import allowed, least
from depalma.scheduler.gpu_room import GpuRoom, gpu_room
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import AssignTasks
from depalma.state.hosts import Host
from depalma.state.jobs import Job
from depalma.state.queue.gpus import without
from depalma.state.queue.label_constraints import holds, rule_of
from depalma.state.queue.resource_requests import GPUS, ResourceRequest

#: Of the hosts whose GPUs are full, so many of the most promising are compared for a reservation.
_SHORTLIST = 8


class HostOffer(Struct, frozen=True, gc=False):
    """What a connected host offers, as the leader knows it beyond the state."""

    incarnation: str
    slots: int
    ahead: int = 0  #: most slots' worth of tasks that may wait there beyond the slots; 0 = none
    load: Load = Load()
    foreign: float = 0.0  #: share of its CPUs that something else uses, 0 to 1
    holds: Collection[str] = ()  #: digests of large files that are there
    busy_gpus: tuple[int, ...] = ()  #: those that something else uses
    lends_slots: bool = True  #: its agent runs other tasks in the slots of those that wait


class HostCandidate:
    """A host in this round, with what is placed there."""

    __slots__ = (
        "ahead", "ahead_refs", "alternatives", "avoid", "calls", "cpu", "free_refs", "gang_refs", "gpus", "holds",
        "host", "incarnation", "limit", "names_gpus", "number", "preferred_refs", "reserved", "retired", "short_slots",
        "slots", "taken", "used", "was",
    )  # fmt: skip

    def __init__(self, host: Host, offer: HostOffer, least_busy: float, number: int = 0, lent: float = 0) -> None:
        self.host = host
        self.number = number  #: its bit
        self.incarnation = offer.incarnation
        self.slots = offer.slots
        self.limit = allowed(offer.slots, offer.foreign, least_busy)  #: slots that may be used now
        self.ahead = offer.ahead
        self.holds = offer.holds
        self.cpu = offer.load.cpu_percent
        self.used: float = host.used - lent
        self.was = self.used
        self.taken = host.taken  #: replaced when something is placed, never changed
        self.avoid: tuple[int, ...] = ()
        if offer.busy_gpus:
            given = host.offered_gpus  # the machine may have more than it was said to have
            self.avoid = tuple(gpu for gpu in offer.busy_gpus if gpu in given and not host.taken.get(gpu))
            self.taken = without(host.taken, self.avoid)
            self.taken[GPUS] = host.taken.get(GPUS, 0) + WHOLE * len(self.avoid)
        self.reserved: Reservation | None = None  #: for a task that needs much
        self.short_slots: float = -1  #: slots that short tasks hold; -1 = not counted yet
        self.gpus: dict[AttemptRef, tuple[int, ...]] = {}  #: what of them goes to what is placed here
        self.names_gpus = False  #: some of that gets a part of one, or accepts only some
        self.free_refs: list[AttemptRef] = []
        self.gang_refs: list[AttemptRef] = []  #: in free slots, with the rest of their gangs
        self.ahead_refs: list[AttemptRef] = []
        self.calls: dict[AttemptRef, list[AttemptRef]] = {}  #: for kept workers, by their names
        self.retired: list[AttemptRef] = []  #: the kept workers that are to yield
        #: in free slots, with the reason that was special, and as which alternative
        self.preferred_refs: dict[tuple[str, int], list[AttemptRef]] = {}
        self.alternatives: dict[AttemptRef, int] | None = None  #: as which alternative, where it is one

    def takes(self, request: ResourceRequest) -> bool:
        """Returns whether tasks with a request that fits the host may go here at all: by its slots, and who is
        there."""
        return self.slots >= request.slots and self.host.incarnation == self.incarnation

    def take(self, request: ResourceRequest, ref: AttemptRef) -> None:
        """Notes what a task for which there is room takes besides slots."""
        gpus = self.host.choose_gpus(request, self.taken)
        if gpus:
            self.gpus[ref] = gpus
            self.names_gpus |= self.host.cards_differ_for(request) or dict(request.needs)[GPUS] < WHOLE
        taken = dict(self.taken)
        for name, number in self.host.held_with(request, gpus or ()):
            taken[name] = taken.get(name, 0) + number
        self.taken = taken

    def named_gpus(self, refs: Iterable[AttemptRef]) -> tuple[tuple[int, ...], ...]:
        """Returns the GPUs of each of these that were placed here; nothing if they would be the same in any order."""
        # Parts may fit in the order of the plan alone, which is not that of its commands.
        return tuple(self.gpus.get(ref, ()) for ref in refs) if self.names_gpus else ()

    def held(self, ref: AttemptRef, request: ResourceRequest) -> Iterable[tuple[str | int, int]]:
        """Returns what an attempt that runs or was placed here has besides slots."""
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
        """Notes that what was placed here runs as an alternative."""
        if self.alternatives is None:
            self.alternatives = {}
        self.alternatives[ref] = alternative

    def refs(self, request: ResourceRequest, *, near: bool = False, alternative: int = 0) -> list[AttemptRef]:
        """Returns the list to which a task with the request is to be added. `near`: it was chosen for its data;
        `alternative`: as which alternative it runs."""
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
        """Yields what was placed here, with the reason."""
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
        """Yields what was placed here in free slots."""
        yield from self.free_refs
        yield from self.gang_refs
        for refs in self.preferred_refs.values():
            yield from refs

    def live(self, now: float) -> Iterator[tuple[AttemptRef, float]]:
        """Yields what runs or was placed here, and since when."""
        for ref, attempt in self.host.holders().items():
            yield ref, attempt.assigned_at if attempt.started_at is None else attempt.started_at
        for ref in self.placed():
            yield ref, now


def candidates_of(state: ClusterState, offers: Mapping[str, HostOffer]) -> list[HostCandidate]:
    """Returns all connected hosts, for whoever looks at each: a round of the dispatcher makes only what it needs."""
    least_busy = least(offer.foreign for offer in offers.values())
    return [
        HostCandidate(state.hosts[name], offer, least_busy) for name, offer in offers.items() if name in state.hosts
    ]


class HostPool:
    """The hosts of a round, as bits (`state/queue/host_index.py`), so that only hosts that a task may be given to are
    looked at in turn.

    In the phase of free slots, `members` are those that had one when the round began, `open` those that still have one;
    in the phase of queueing ahead, both are the hosts on which a task may still wait.
    """

    def __init__(
        self, state: ClusterState, hosts: Mapping[str, HostOffer], lent: dict[str, float], *, ahead: bool
    ) -> None:
        self.lent = lent  #: by host: slots of waiting tasks, which count as free
        self.state = state
        self.offers = hosts
        self.made: dict[int, HostCandidate] = {}  #: by bit
        self.members = 0
        self.with_workers = 0  #: hosts that have kept workers
        self.reserved = 0
        self.closed = 0  #: nothing more is queued ahead there
        self.gangs: list[tuple[list[AttemptRef], list[HostCandidate]]] = []  #: that were placed, one host a member
        self._wanted = 0  #: what a job waits for that did not find a free slot
        self._wanted_wide: list[
            tuple[ResourceRequest, int]
        ] = []  #: the same of wide tasks, hosts with too few slots among them
        self._connected = -1  #: hosts with slots, full ones among them; -1 = not looked at
        self.partly_used = 0  #: where only a part of a slot is taken
        self.least_busy = least([offer.foreign for offer in hosts.values()])
        self._ahead = 0
        state.host_index.begin(state.hosts)
        self._look(ahead)
        works = state.host_index.anything(state.hosts)
        self.members &= works
        self._ahead &= works
        self.open = self.members

    def _look(self, ahead: bool) -> None:
        """Finds the hosts with room."""
        known, numbers, least_busy = self.state.hosts, self.state.host_index.numbers, self.least_busy
        free, waiting, partly_used = [], [], []
        lent = self.lent
        for name, offer in self.offers.items():
            host = known.get(name)
            if host is None or offer.slots <= 0:
                continue
            if host.workers:
                self.with_workers |= 1 << numbers[name]
            used, limit = host.used, offer.slots
            if name in lent:
                used -= lent[name]
            if offer.foreign > least_busy:
                limit = allowed(limit, offer.foreign, least_busy)
            if used < limit:
                free.append(numbers[name])
                if used % 1:
                    partly_used.append(numbers[name])
            if ahead and used < offer.slots + offer.ahead:
                waiting.append(numbers[name])
        self.members, self._ahead, self.partly_used = _bits_of(free), _bits_of(waiting), _bits_of(partly_used)

    def __bool__(self) -> bool:
        """Returns whether there is room anywhere at all."""
        return bool(self.members or self._ahead)

    @property
    def with_room(self) -> int:
        """Returns the bits of the hosts that had room of any kind, and are not closed."""
        return (self.members | self._ahead) & ~self.closed

    @property
    def hosts(self) -> int:
        """Returns how many hosts had room of any kind."""
        return (self.members | self._ahead).bit_count()

    def go_ahead(self) -> None:
        """Begins the phase of queueing ahead."""
        self.members = self.open = self._ahead

    def candidate(self, number: int) -> HostCandidate:
        """Returns the host of a bit."""
        candidate = self.made.get(number)
        if candidate is None:
            host = self.state.host_index.host(number, self.state.hosts)
            offer, lent = self.offers[host.name], self.lent.get(host.name, 0)
            candidate = self.made[number] = HostCandidate(host, offer, self.least_busy, number, lent)
        return candidate

    def choices(self, request: ResourceRequest, bits: int) -> list[Choice]:
        """Returns a heap of the open candidates of these bits that tasks with the request may use."""
        if (room := self._gpu_room(request)) is not None:
            bits &= ~room.full
        candidates = [self.candidate(number) for number in numbers_of(bits & self.open)]
        choices = [choice(candidate, request) for candidate in candidates if candidate.takes(request)]
        heapify(choices)
        return choices

    @cached_property
    def _stamps(self) -> list[object]:
        return self.state.host_index.stamps(self.state.hosts)

    def _gpu_room(self, request: ResourceRequest) -> GpuRoom | None:
        """Returns where a request lacked room when the round began; None if it needs no GPU."""
        if not request.needs or GPUS not in dict(request.needs):
            return None
        state, taking = self.state, ResourceRequest("", "", 0, request.slots, request.needs, cards=request.cards)

        def wait_if_full(number: int) -> Wait | None:
            host = state.host_index.host(number, state.hosts)
            if host.has_room(taking, host.taken) or not host.has_room(taking, {}):
                return None
            return wait_of(state, taking, HostCandidate(host, HostOffer(host.incarnation, host.slots), 0.0), 0.0)

        room = gpu_room(state.host_index, taking)
        room.update(self._stamps, wait_if_full)
        return room

    def _worth_keeping(self, request: ResourceRequest, bits: int) -> list[HostCandidate]:
        """Returns the candidates of these bits among which one is to be reserved for the request."""

        def usable(numbers: Iterable[int]) -> Iterator[HostCandidate]:
            return (candidate for candidate in map(self.candidate, numbers) if candidate.takes(request))

        room = self._gpu_room(request)
        if room is None:
            return list(usable(numbers_of(bits)))
        return [*usable(numbers_of(bits & ~room.full)), *islice(usable(room.soonest(bits)), _SHORTLIST)]

    def all_for(self, request: ResourceRequest, bits: int) -> Iterator[HostCandidate]:
        """Yields the candidates of these bits that tasks with the request may use, the full ones among them: only gangs
        have to know."""
        if self._connected < 0:
            known = self.state.host_index.numbers
            found = [known[name] for name, offer in self.offers.items() if offer.slots > 0 and name in known]
            self._connected = _bits_of(found)
        return (
            candidate
            for candidate in map(self.candidate, numbers_of(bits & self._connected))
            if candidate.takes(request)
        )

    def keep(self, candidates: Iterable[HostCandidate]) -> None:
        """Notes that these are kept for what waits."""
        for candidate in candidates:
            self.reserved |= 1 << candidate.number

    def want(self, request: ResourceRequest, bits: int) -> None:
        """Notes that a job waits which could use the hosts of these bits."""
        if request.slots > 1:
            self._wanted_wide.append((request, bits))
        else:
            self._wanted |= bits

    def unwanted(self, request: ResourceRequest, bits: int) -> list[HostCandidate]:
        """Returns of the candidates for a gang those that nothing wants which was noted, and that are kept for
        nothing."""
        wide, self._wanted_wide = self._wanted_wide, []
        for other, others in wide:
            self._wanted |= _bits_of([candidate.number for candidate in self.all_for(other, others & ~self._wanted)])
        return list(self.all_for(request, bits & ~self._wanted & ~self.reserved))

    def give(self, candidate: HostCandidate, request: ResourceRequest, ref: AttemptRef) -> None:
        """Takes what a task with the request needs in a free slot there."""
        candidate.used += request.slots
        if request.needs:
            candidate.take(request, ref)
        self.changed(candidate)

    def unlend(self, host: str, slots: float) -> None:
        """Counts slots of waiting tasks as taken from now on."""
        candidate = self.candidate(self.state.host_index.numbers[host])
        candidate.used += slots
        self.lent[host] -= slots
        self.changed(candidate)

    def changed(self, candidate: HostCandidate) -> None:
        """Notes that something was placed in free slots there."""
        bit = 1 << candidate.number
        if candidate.used >= candidate.limit:
            self.open &= ~bit
        if candidate.used % 1:
            self.partly_used |= bit
        else:
            self.partly_used &= ~bit

    def keeps_for(self, wanted: list[tuple[ResourceRequest, int]]) -> list[tuple[ResourceRequest, HostCandidate]]:
        """Returns where a host may be kept for one of the requests, none of which found one: nowhere, if the next slot
        that gets free is its own anyway. `wanted`: each with the bits of the hosts that it fits."""
        found: list[tuple[ResourceRequest, HostCandidate]] = []
        for request, bits in wanted:
            if request.slots <= 1 and not request.needs and not bits & self.members & self.partly_used:
                if bits:
                    return []
                continue
            candidates = self._worth_keeping(request, bits & self.members & ~self.reserved)
            found += [(request, candidate) for candidate in candidates]
        return found

    def close(self, request: ResourceRequest, bits: int) -> None:
        """Closes the candidates that tasks with the request may use to queueing ahead."""
        if request.slots > 1:
            candidates = (self.candidate(number) for number in numbers_of(bits & self.members))
            bits = _bits_of([candidate.number for candidate in candidates if candidate.takes(request)])
        self.closed |= bits
        self.members &= ~bits
        self.open = self.members

    def commands(self, now: float, term: int) -> list[AssignTasks]:
        """Returns what was placed, gangs left out, by name of the host."""
        candidates = sorted(self.made.values(), key=lambda candidate: candidate.host.name)
        return [command for candidate in candidates for command in candidate.commands(self.hosts, now, term)]


def _bits_of(numbers: list[int]) -> int:
    """Returns an int of these bits."""
    if not numbers:
        return 0
    digits, one = bytearray(b"0") * (max(numbers) + 1), ord("1")
    for number in numbers:
        digits[number] = one
    return int(digits[::-1], 2)


def numbers_of(bits: int) -> Iterator[int]:
    """Yields the numbers of the bits that are set."""
    for index, byte in enumerate(bits.to_bytes((bits.bit_length() + 7) >> 3, "little")):
        if byte:
            first = index << 3
            for number in range(8):
                if byte >> number & 1:
                    yield first + number


#: Order of choice: preferences, priority level, how full, measured load, name.
Choice = tuple[int, int, float, float, str, HostCandidate]


def choice(candidate: HostCandidate, request: ResourceRequest) -> Choice:
    """Returns the candidate with what it is chosen by; the smallest is the best."""
    host = candidate.host
    preferred = sum(holds(rule_of(text), host.labels) for text in request.prefer) if request.prefer else 0
    full = candidate.used / candidate.limit
    return -preferred, -host.priority, -full if request.pack else full, candidate.cpu, host.name, candidate
