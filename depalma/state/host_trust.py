"""What the cluster trusts and no longer trusts: the invitations of machines, and what was revoked. [pure]"""

from __future__ import annotations

from msgspec import Struct, structs


class Invitation(Struct, frozen=True, array_like=True, gc=False):
    """A right to join, that works once. Fields are only ever added at the end, with a default."""

    secret_hash: str  #: SHA-256 of the secret, in hex
    host: str
    expires_at: float
    by: str = ""
    used_by: str = ""  #: the id of the joining that used it

    def used(self, request: str) -> Invitation:
        """Returns a copy of the invitation that is marked as used by this join request."""
        return structs.replace(self, used_by=request)


class Revocations(Struct, frozen=True, array_like=True, gc=False):
    """What was revoked: only names and hashes, never a secret.

    Replaced as a whole at each change. Nothing is ever taken out, also if a name is used again.
    """

    hosts: tuple[str, ...] = ()  #: a name for each revocation
    keys: tuple[str, ...] = ()  #: hashes of host keys
    tokens: tuple[str, ...] = ()  #: hashes of the agents' common tokens

    def generation(self, host: str) -> int:
        """Returns how often the name was revoked; a host's own token depends on it."""
        return self.hosts.count(host)
