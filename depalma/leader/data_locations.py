"""Which blobs each host has or was told to fetch, so that tasks go where their data is, and which ones it may fetch.

This is not replicated. Agents tell a new leader what they have (blobs/host_links.py).
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Collection, Iterable

from depalma.model.attachments import MOST_DIGESTS

#: The latest blobs of each host are remembered, up to this number.
_BLOBS_PER_HOST = 2 * MOST_DIGESTS


class DataLocations:
    """The digests of each host's blobs, the latest last."""

    def __init__(self) -> None:
        self._held: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)
        self._allowed: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)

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

    def is_allowed(self, host: str, digest: str) -> bool:
        """Returns whether `allow` was called."""
        return digest in self._allowed.get(host, ())


def _append(digests: OrderedDict[str, None], digest: str) -> None:
    digests[digest] = None
    digests.move_to_end(digest)
    if len(digests) > _BLOBS_PER_HOST:
        digests.popitem(last=False)
