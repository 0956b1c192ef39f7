"""What was revoked: only names and hashes, never a secret. [pure]"""

from __future__ import annotations

from msgspec import Struct


class Revocations(Struct, frozen=True, array_like=True, gc=False):
    """Replaced as a whole at each change. Nothing is ever taken out, also if a name is used again."""

    hosts: tuple[str, ...] = ()  #: a name for each revocation
    keys: tuple[str, ...] = ()  #: hashes of host keys
    tokens: tuple[str, ...] = ()  #: hashes of the agents' common tokens

    def generation(self, host: str) -> int:
        """Returns how often the name was revoked; a host's own token depends on it."""
        return self.hosts.count(host)
