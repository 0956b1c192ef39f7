"""Remembers which blobs clients are reading. A download is many requests, and none of them says that it is the last."""

from __future__ import annotations

import time

#: A download counts as given up when it has asked for nothing for this long.
READ_LEASE_S = 30.0


class ReadLeases:
    """The blobs of one machine that must not be freed yet."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}

    def __contains__(self, digest: str) -> bool:
        return self._until_s.get(digest, 0.0) > time.monotonic()

    def renew(self, digest: str, for_s: float = READ_LEASE_S) -> None:
        """Protects a blob for at least `for_s` seconds from now."""
        self._until_s[digest] = max(self._until_s.get(digest, 0.0), time.monotonic() + for_s)

    def forget_expired(self) -> None:
        """Frees the memory of leases that have ended."""
        for digest in list(self._until_s):
            if digest not in self:
                del self._until_s[digest]
