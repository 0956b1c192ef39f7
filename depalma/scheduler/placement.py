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
        self.avoid: tuple[int, ...] = ()  #: GPUs that other programs use, and no task gets
        if offer.busy_gpus:
            given = host.offered_gpus  # the machine may have more than it was said to have
            self.avoid = tuple(gpu for gpu in offer.busy_gpus if gpu in given and not host.taken.get(gpu))
            self.taken = without(host.taken, self.avoid)
            self.taken[GPUS] = host.taken.get(GPUS, 0) + WHOLE * len(self.avoid)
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


def candidates_of(state: ClusterState, offers: Mapping[str, HostOffer]) -> list[HostCandidate]:
    """Returns a candidate for every connected host. The dispatcher uses `HostPool`, which makes them on demand."""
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
        self.members = 0  #: hosts that had room when this phase began
        self.with_workers = 0  #: hosts that have kept workers
        self.reserved = 0  #: hosts that are reserved for a waiting job
        self.closed = 0  #: nothing more is queued ahead there
        self.gangs: list[tuple[list[AttemptRef], list[HostCandidate]]] = []  #: that were placed, one host a member
        self._wanted = 0  #: hosts that a job without a free slot waits for
        self._wanted_wide: list[
            tuple[ResourceRequest, int]
        ] = []  #: requests of several slots that wait, with hosts that may be too small
        self._connected = -1  #: hosts with slots, full ones among them; -1 = not looked at
        self.partly_used = 0  #: where only a part of a slot is taken
        self.least_busy = least([offer.foreign for offer in hosts.values()])
        self._ahead = 0  #: hosts on which tasks can be queued beyond the slots
        state.host_index.begin(state.hosts)
        self._look(ahead)
        works = state.host_index.anything(state.hosts)
        self.members &= works
        self._ahead &= works
        self.open = self.members  #: those of the members that still have room

    def _look(self, ahead: bool) -> None:
        """Computes the bit masks of the hosts with free slots and, with `ahead`, of those on which tasks
        can be queued."""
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
        """Returns the bits of the hosts that had a free slot or room to queue ahead, and are not closed."""
        return (self.members | self._ahead) & ~self.closed

    @property
    def hosts(self) -> int:
        """Returns how many hosts had a free slot or room to queue ahead."""
        return (self.members | self._ahead).bit_count()

    def go_ahead(self) -> None:
        """Begins a round's second phase, which opens the hosts where tasks can queue behind full slots."""
        self.members = self.open = self._ahead

    def candidate(self, number: int) -> HostCandidate:
        """Returns the candidate for the host with this bit number, creating it on first use."""
        candidate = self.made.get(number)
        if candidate is None:
            host = self.state.host_index.host(number, self.state.hosts)
            offer, lent = self.offers[host.name], self.lent.get(host.name, 0)
            candidate = self.made[number] = HostCandidate(host, offer, self.least_busy, number, lent)
        return candidate

    def choices(self, request: ResourceRequest, bits: int) -> list[Choice]:
        """Returns a heap, best first, of the hosts among `bits` that are still open and can take the request."""
        if (room := self._gpu_room(request)) is not None:
            bits &= ~room.full
        candidates = [self.candidate(number) for number in numbers_of(bits & self.open)]
        choices = [choice(candidate, request) for candidate in candidates if candidate.takes(request)]
        heapify(choices)
        return choices

    @cached_property
    def _stamps(self) -> list[object]:
        """Returns each host's change marker (`Host.stamp`) by bit, by which GPU caches find stale entries."""
        return self.state.host_index.stamps(self.state.hosts)

    def _gpu_room(self, request: ResourceRequest) -> GpuRoom | None:
        """Returns the updated cache of the hosts that were full for a GPU request when the round began; else None."""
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
        """Returns the hosts among `bits` to compare for a reservation. Of those with full GPUs, only the most
        promising.
        """

        def usable(numbers: Iterable[int]) -> Iterator[HostCandidate]:
            return (candidate for candidate in map(self.candidate, numbers) if candidate.takes(request))

        room = self._gpu_room(request)
        if room is None:
            return list(usable(numbers_of(bits)))
        return [*usable(numbers_of(bits & ~room.full)), *islice(usable(room.soonest(bits)), _SHORTLIST)]

    def all_for(self, request: ResourceRequest, bits: int) -> Iterator[HostCandidate]:
        """Yields the connected hosts among `bits` that can take the request, including those that are full now."""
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
        """Marks these hosts as reserved for a waiting job."""
        for candidate in candidates:
            self.reserved |= 1 << candidate.number

    def want(self, request: ResourceRequest, bits: int) -> None:
        """Records that a waiting job could use these hosts, so that no gang behind it reserves them."""
        if request.slots > 1:
            self._wanted_wide.append((request, bits))
        else:
            self._wanted |= bits

    def unwanted(self, request: ResourceRequest, bits: int) -> list[HostCandidate]:
        """Returns the hosts among `bits` that a gang may reserve: no earlier job has reserved them or waits
        for them."""
        wide, self._wanted_wide = self._wanted_wide, []
        for other, others in wide:
            self._wanted |= _bits_of([candidate.number for candidate in self.all_for(other, others & ~self._wanted)])
        return list(self.all_for(request, bits & ~self._wanted & ~self.reserved))

    def give(self, candidate: HostCandidate, request: ResourceRequest, ref: AttemptRef) -> None:
        """Books the slots and resources of a task that is placed in a free slot of the host."""
        candidate.used += request.slots
        if request.needs:
            candidate.take(request, ref)
        self.changed(candidate)

    def unlend(self, host: str, slots: float) -> None:
        """Counts slots that waiting parent tasks had lent as taken for the rest of the round."""
        candidate = self.candidate(self.state.host_index.numbers[host])
        candidate.used += slots
        self.lent[host] -= slots
        self.changed(candidate)

    def changed(self, candidate: HostCandidate) -> None:
        """Updates the bit masks `open` and `partly_used` after the host's used slots have changed."""
        bit = 1 << candidate.number
        if candidate.used >= candidate.limit:
            self.open &= ~bit
        if candidate.used % 1:
            self.partly_used |= bit
        else:
            self.partly_used &= ~bit

    def keeps_for(self, wanted: list[tuple[ResourceRequest, int]]) -> list[tuple[ResourceRequest, HostCandidate]]:
        """Returns the pairs of request and host among which to choose a reservation for a task that found no room.

        `wanted` has each alternative with the bits of the hosts that fit it. The result is empty if any one free slot
        will do, because the task gets the next one without a reservation.
        """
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
        """Stops queueing ahead on the hosts that a waiting request could use, so that later jobs do not delay it."""
        if request.slots > 1:
            candidates = (self.candidate(number) for number in numbers_of(bits & self.members))
            bits = _bits_of([candidate.number for candidate in candidates if candidate.takes(request)])
        self.closed |= bits
        self.members &= ~bits
        self.open = self.members

    def commands(self, now: float, term: int) -> list[AssignTasks]:
        """Returns the round's assignments, except those of gangs, sorted by host name."""
        candidates = sorted(self.made.values(), key=lambda candidate: candidate.host.name)
        return [command for candidate in candidates for command in candidate.commands(self.hosts, now, term)]


def _bits_of(numbers: list[int]) -> int:
    """Returns a bit mask in which the bits with these numbers are set."""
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
    """Returns a host's heap entry for a request: the sort keys, smallest best, followed by the candidate."""
    host = candidate.host
    preferred = sum(holds(rule_of(text), host.labels) for text in request.prefer) if request.prefer else 0
    full = candidate.used / candidate.limit
    return -preferred, -host.priority, -full if request.pack else full, candidate.cpu, host.name, candidate
