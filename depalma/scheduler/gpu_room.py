"""Remembers from round to round which hosts have room for a request with GPUs, and which will have it first. [pure]

Hosts whose cards are all taken mostly have free slots, so slots do not tell which hosts a round can pass over. Only
hosts that have changed are looked at again. This merely narrows the choice: the round checks each host that it uses.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import compress, count, starmap, zip_longest
from operator import is_not

from depalma.scheduler.backfill import Wait
from depalma.state.queue.host_index import HostIndex
from depalma.state.queue.resource_requests import ResourceRequest


class GpuRoom:
    """A cache of the hosts that are full for one GPU request. Hosts are named by their bits in the `HostIndex`."""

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
