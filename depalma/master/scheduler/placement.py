"""Chooses the host for a task, among those that it fits. [pure]

The choice, in this order: how many of the job's preferences (`prefer`) the host meets, its priority level, whether it
has the job's data (`scheduler/data_locality.py`), how full it is (least full first; fullest first for jobs that
`pack`), its measured load, its name.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from heapq import heapify
from itertools import compress, count, islice, starmap, zip_longest
from operator import is_not

from depalma.master.scheduler.backfill import Wait, wait_of
from depalma.master.scheduler.candidates import HostCandidate, HostOffer
from depalma.master.scheduler.foreign_load import allowed, least
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AssignTasks
from depalma.master.state.queue.host_index import HostIndex
from depalma.master.state.queue.label_constraints import holds, rule_of
from depalma.master.state.queue.resource_requests import GPUS, ResourceRequest
from depalma.model import AttemptRef

#: Of the hosts whose GPUs are full, so many of the most promising are compared for a reservation.
_SHORTLIST = 8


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


class GpuRoom:
    """A cache of the hosts that are full for one GPU request. Hosts are named by their bits in the `HostIndex`.

    Hosts whose cards are all taken mostly have free slots, so slots do not tell which hosts a round can pass over. Only
    hosts that have changed are looked at again. This merely narrows the choice: the round checks each host that it
    uses.
    """

    def __init__(self) -> None:
        self.full = 0  #: the hosts that fit it, but lack room now
        self._stamps: Sequence[object] = ()
        self._waits: dict[int, Wait] = {}
        self._in_order: list[tuple[Wait, int]] = []

    def update(self, stamps: Sequence[object], wait_of: Callable[[int], Wait | None]) -> None:
        """Refreshes the cache for the hosts that have changed, which is told by a new object in `stamps`.

        `wait_of` returns how far a host is from having room for the GPU request, or None if the host is not full.
        """
        if stamps is self._stamps:
            return
        changed = compress(count(), starmap(is_not, zip_longest(stamps, self._stamps)))
        self._stamps = stamps
        for number in changed:
            if number in self._waits:
                del self._in_order[bisect_left(self._in_order, (self._waits.pop(number), number))]
                self.full ^= 1 << number
            if stamps[number] is not None and (wait := wait_of(number)) is not None:
                self._waits[number] = wait
                insort(self._in_order, (wait, number))
                self.full |= 1 << number

    def soonest(self, bits: int) -> Iterator[int]:
        """Yields the numbers of the hosts in the mask `bits` whose GPUs are full, by how soon they will have room."""
        return (number for _, number in self._in_order if bits >> number & 1)


@lru_cache(maxsize=128)
def gpu_room(index: HostIndex, request: ResourceRequest) -> GpuRoom:
    """Returns the request's cache, which lasts from round to round. `index` only keeps clusters apart in the key."""
    return GpuRoom()
