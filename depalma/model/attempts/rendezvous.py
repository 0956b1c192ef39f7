"""How the members of a job over several hosts agree on addresses that reach each other. [pure]

Each member's agent offers the addresses of its host, the best first, and listens on them. The leader has all agents try
one address of each member, and goes on to a member's next one if any of them fails. Agents repeat all that they know in
each report, so a new leader goes on where the last one stopped (ADR 0048).
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct


class Endpoint(Struct, frozen=True, array_like=True, gc=False):
    """Where a member's agent listens until the members have met."""

    rank: int
    address: str
    port: int


class Offer(Struct, frozen=True, array_like=True, gc=False):
    """The addresses and ports of one member of a gang, and the results of its agent's probes of the others."""

    endpoints: tuple[Endpoint, ...]  #: its own, the best first
    port: int  #: free for the member's program
    master_port: int  #: another free one; that of rank 0 counts
    tried: tuple[tuple[Endpoint, str], ...] = ()  #: those of others, each with its error; empty = it was reached


class Probe(Struct, frozen=True, array_like=True, gc=False, tag="probe"):
    """All agents are to try these endpoints."""

    endpoints: tuple[Endpoint, ...]


class Roster(Struct, frozen=True, array_like=True, gc=False, tag="roster"):
    """The members have met. Addresses and ports are in order of rank."""

    addresses: tuple[str, ...]
    ports: tuple[int, ...]
    master_port: int


class Unreachable(Struct, frozen=True, array_like=True, gc=False, tag="unreachable"):
    """A member has no address that all others reach."""

    problem: str


Step = Probe | Roster | Unreachable


def next_step(hosts: Sequence[str], offers: Sequence[Offer]) -> Step:
    """Returns the next step of a gang's rendezvous, given the offers of all members in order of rank.

    Each member gets its best endpoint that no probe has failed to reach. The step is a `Probe` until all other members
    have tried these endpoints, and then the `Roster`. It is `Unreachable` if a member has no endpoint left.
    """
    tried = [dict(offer.tried) for offer in offers]
    chosen = []
    for rank, offer in enumerate(offers):
        usable = [endpoint for endpoint in offer.endpoints if not any(errors.get(endpoint) for errors in tried)]
        if not usable:
            return Unreachable(_problem(hosts, rank, offer, tried))
        chosen.append(usable[0])
    if any(each.rank != rank and each not in errors for rank, errors in enumerate(tried) for each in chosen):
        return Probe(tuple(chosen))
    return Roster(tuple(each.address for each in chosen), tuple(each.port for each in offers), offers[0].master_port)


def _problem(hosts: Sequence[str], rank: int, offer: Offer, tried: list[dict[Endpoint, str]]) -> str:
    """Returns the error for the member `rank`, none of whose endpoints all other members reach.

    It describes the endpoint with the fewest failures, and a loopback address only if there is no other.
    """
    if not offer.endpoints:
        return f"{hosts[rank]} has no address to listen on"
    failures = {
        endpoint: {host: errors[endpoint] for host, errors in zip(hosts, tried, strict=True) if errors.get(endpoint)}
        for endpoint in offer.endpoints
    }
    best = min(failures, key=lambda endpoint: (endpoint.address in ("127.0.0.1", "::1"), len(failures[endpoint])))
    (host, error), *others = failures[best].items()
    who = f"{host} and {len(others)} more" if others else host
    return f"{who} cannot reach {hosts[rank]} at {best.address}, TCP port {best.port}: {error}"
