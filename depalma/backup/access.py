"""Who may use the cluster. A change of it is saved at once, and a restore never takes one back. [pure]"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.state.cluster_state import ClusterState
from depalma.state.revocations import Revocations
from depalma.state.users import People, Person


class Access(Struct, frozen=True):
    """The people with their roles and tokens, the names of hosts and masters, and what was revoked."""

    people: tuple[Person, ...] = ()
    hosts: tuple[str, ...] = ()
    masters: tuple[str, ...] = ()
    revocations: Revocations = Revocations()


def access_of(state: ClusterState) -> Access:
    """Returns a copy, without when tokens were last used."""
    people = tuple(
        replace(person, tokens={name: replace(token, used_at=None) for name, token in person.tokens.items()})
        for person in state.people.by_name.values()
    )
    hosts = tuple(name for name, host in state.hosts.items() if not host.removing)
    return Access(people, hosts, tuple(state.masters), state.revocations)


def without_tokens(access: Access) -> Access:
    """Returns it with all personal tokens revoked."""
    return replace(access, people=tuple(replace(person, tokens={}) for person in access.people))


def impose(access: Access, state: ClusterState) -> None:
    """Gives a state in which nothing runs these people and revocations, and removes the hosts that are not named."""
    if access.people != access_of(state).people:
        state.people = People()
        for person in access.people:
            state.people.put(person)
    revoked_since = access.revocations.hosts[len(state.revocations.hosts) :]  # another machine may have the name now
    state.revocations = access.revocations
    at = state.events.records[-1].at
    for host in list(state.hosts.values()):
        if host.person not in state.people.by_name:
            host.person = ""
        if host.name not in access.hosts or host.name in revoked_since:
            host.removing = host.removing or "it was removed after the backup was saved"
            state.remove_host(host, at)
