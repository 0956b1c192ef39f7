"""Who fetches a blob from whom, when many hosts want it at once (docs/adr/0067). [pure]

A host passes chunks on while they arrive. So each further host in a chain costs only the time of a few batches, while
a second reader of one host costs the time of the whole blob. Chains therefore branch only when they are long.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import takewhile

#: A host is told of so many others: it reads from the first, and the rest are spares.
PEERS_AT_ONCE = 3
#: By about this much a host is behind the one that it reads from.
_LAG_BYTES = 2 * 1024 * 1024
#: A chain branches at this length however large the blob is, because a fault holds up all hosts behind it.
LONGEST_CHAIN = 16


class Chains:
    """The hosts that are fetching one blob."""

    def __init__(self) -> None:
        #: Whom each reads from, in the order in which they began. The name is empty for the masters.
        self.sources: dict[str, str] = {}
        self.began_s: dict[str, float] = {}

    def join(self, host: str, now_s: float) -> list[str]:
        """Adds a host to the fetchers, and returns those that began before it.

        It may read only from these: if it read from a later one, the two might wait for each other.
        """
        self.sources.setdefault(host, "")
        self.began_s[host] = now_s
        return list(takewhile(lambda other: other != host, self.sources))

    def leave(self, host: str) -> None:
        """Forgets a host that has the blob, or has given up."""
        self.sources.pop(host, None)
        self.began_s.pop(host, None)

    def choose(self, host: str, usable: Sequence[str], size_bytes: int) -> list[str]:
        """Returns the host from which a fetcher is to read, and then its spares; nothing if it has to ask the masters.

        The source is the usable host with the least delay, by its depth in a chain and its other readers. Of equal
        hosts the first is taken.
        """
        self.sources[host] = ""
        if not usable:
            return []
        readers = Counter(self.sources.values())
        depths: dict[str, int] = {}
        for fetcher, source in self.sources.items():
            depths[fetcher] = depths.get(source, 0) + 1
        reader_cost = max(1, min(LONGEST_CHAIN, size_bytes / _LAG_BYTES))
        ranked = sorted(usable, key=lambda other: depths.get(other, 0) + reader_cost * readers[other])
        self.sources[host] = ranked[0]
        return list(dict.fromkeys([*self._before(host, usable), *ranked]))[:PEERS_AT_ONCE]

    def _before(self, host: str, usable: Collection[str]) -> list[str]:
        """Returns the usable hosts just upstream of a host in its chain, the nearest first.

        They are the best spares: a fault of the host's source does not hold them up, and few other hosts have the same.
        """
        found = []
        for _ in range(PEERS_AT_ONCE):
            host = self.sources.get(host, "")
            if host in usable:
                found.append(host)
        return found
