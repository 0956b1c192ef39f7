"""Which machine a host is, and the answers of the API about identities and certificates. [pure]"""

from __future__ import annotations

from msgspec import Struct


class HostIdentity(Struct, frozen=True, array_like=True, gc=False):
    """What an agent says of itself beyond its name, and what the leader adds."""

    machine: str = ""  #: equal for the agents of one machine, and never for a clone
    #: equal for agents that differ in their name only. Never shown: who knows it can take the host's place
    installation: str = ""
    key_hash: str = ""  #: of the host key, with which the agent asks for new credentials
    account: str = ""
    cluster_file: str = ""
    joined: bool = False  #: by the leader: it came with credentials of its own, not with the common token
    key_changed_at: float = 0.0  #: by the leader: when an agent with another key took over


class MasterCertificate(Struct, frozen=True):
    """The certificate of one master."""

    master: str
    expires_at: float
    renews_until: float  #: until then the master renews its certificate by itself
    authorities: tuple[str, ...]  #: SHA-256 of those that the master trusts


class TrustView(Struct, frozen=True, kw_only=True):
    """Certificates, revocations, and hosts whose identity needs attention."""

    certificates: list[MasterCertificate]  #: of the masters that answer
    revoked: list[str]  #: hosts that were revoked and not added again
    revoked_tokens: list[str]  #: SHA-256 of common tokens that were replaced
    without_key: list[str]  #: hosts that cannot fetch new credentials, as their agent is too old
    clones: dict[str, str]  #: host → address of a second agent that asks for its name
    doubled: list[list[str]]  #: hosts that each offer the whole of the same machine
    turned_away: list[str] = []  #: hosts that are not in the cluster, and whose agents have asked within a day


class HostRevoked(Struct, frozen=True, kw_only=True):
    """What a revocation did, and what is left to do."""

    host: str
    token_replaced: bool  #: it had the agents' common token
    left_behind: list[str]  #: hosts that cannot fetch the new one
    changed_lately: list[str]  #: hosts that another agent took over in the last week, which the thief could have done
    keys: list[str]  #: other secrets that its account could read
    jobs: list[int]  #: those with tasks there, whose tokens it has
