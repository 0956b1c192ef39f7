"""Which blobs each host has or was told to fetch, so that tasks go where their data is, and which ones it may fetch.

This is not replicated. Agents tell a new leader what they have (blobs/host_links.py).
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable

from depalma.master.scheduler.data_locality import LEAST_BYTES
from depalma.master.scheduler.near_results import BYTES_PER_S
from depalma.model.data.attachments import MOST_DIGESTS

#: The latest blobs of each host are remembered, up to this number.
_BLOBS_PER_HOST = 2 * MOST_DIGESTS
_LOTS_PER_HOST = 4
#: The rate of transfers is the median of so many, so that one slow host does not decide it.
_TIMED_FETCHES = 15


class DataLocations:
    """The digests of each host's blobs, the latest last."""

    def __init__(self) -> None:
        self._held: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)
        self._allowed: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)
        self._allowed_lots: defaultdict[str, deque[frozenset[str]]] = defaultdict(lambda: deque(maxlen=_LOTS_PER_HOST))
        self._rates: deque[float] = deque(maxlen=_TIMED_FETCHES)
        self.bytes_per_s = BYTES_PER_S  #: how fast hosts have lately fetched large blobs

    def note_fetch(self, size_bytes: int, seconds: float) -> None:
        """Records how long a host took to fetch a blob."""
        if size_bytes >= LEAST_BYTES:
            # The rate has a limit, because a host that had most of the chunks already seems very fast.
            self._rates.append(size_bytes / max(seconds, size_bytes / BYTES_PER_S))
            self.bytes_per_s = sorted(self._rates)[len(self._rates) // 2]

    def of(self, host: str) -> Collection[str]:
        """Returns a live view of a host's digests: callers keep it for several rounds."""
        return self._held[host].keys()

    def note(self, host: str, digests: Iterable[str]) -> None:
        """Records that a host was told to fetch these blobs, and so allows it."""
        for digest in digests:
            self.add(host, digest)
            self.allow(host, digest)

    def add(self, host: str, digest: str) -> None:
        """Records that a host has a blob."""
        _append(self._held[host], digest)

    def discard(self, host: str, digest: str) -> None:
        """Records that a host no longer has a blob."""
        self._held[host].pop(digest, None)

    def allow(self, host: str, digest: str) -> None:
        """Lets a host fetch a blob, even if none of its jobs names it."""
        _append(self._allowed[host], digest)

    def allow_all(self, host: str, digests: frozenset[str]) -> None:
        """Lets a host fetch all these blobs, also if they are more than `allow` remembers."""
        if len(digests) <= MOST_DIGESTS:
            for digest in digests:
                self.allow(host, digest)
        elif digests not in self._allowed_lots[host]:
            self._allowed_lots[host].append(digests)

    def is_allowed(self, host: str, digest: str) -> bool:
        """Returns whether the leader has lately allowed a host to fetch a blob."""
        return digest in self._allowed.get(host, ()) or any(digest in lot for lot in self._allowed_lots.get(host, ()))


def _append(digests: OrderedDict[str, None], digest: str) -> None:
    """Makes a digest the most recent one, and evicts the oldest beyond `_BLOBS_PER_HOST`."""
    digests[digest] = None
    digests.move_to_end(digest)
    if len(digests) > _BLOBS_PER_HOST:
        digests.popitem(last=False)
