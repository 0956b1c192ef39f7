"""Who may use the cluster. A change of it is saved at once, and a restore never takes one back. [pure]"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.state.cluster_state import ClusterState
from depalma.state.revocations import Revocations
from depalma.state.users import User, Users


class Access(Struct, frozen=True):
    """The users with their roles and tokens, the names of hosts and masters, and what was revoked."""

    people: tuple[User, ...] = ()
    hosts: tuple[str, ...] = ()
    masters: tuple[str, ...] = ()
    revocations: Revocations = Revocations()


def access_of(state: ClusterState) -> Access:
    """Returns a copy, without when tokens were last used."""
    users = tuple(
        replace(user, tokens={name: replace(token, used_at=None) for name, token in user.tokens.items()})
        for user in state.users.by_name.values()
    )
    hosts = tuple(name for name, host in state.hosts.items() if not host.removing)
    return Access(users, hosts, tuple(state.masters), state.revocations)


def without_tokens(access: Access) -> Access:
    """Returns it with all personal tokens revoked."""
    return replace(access, people=tuple(replace(user, tokens={}) for user in access.people))


def impose(access: Access, state: ClusterState) -> None:
    """Gives a state in which nothing runs these users and revocations, and removes the hosts that are not named."""
    if access.people != access_of(state).people:
        state.users = Users()
        for user in access.people:
            state.users.put(user)
    revoked_since = access.revocations.hosts[len(state.revocations.hosts) :]  # another machine may have the name now
    state.revocations = access.revocations
    at = state.events.records[-1].at
    for host in list(state.hosts.values()):
        if host.person not in state.users.by_name:
            host.person = ""
        if host.name not in access.hosts or host.name in revoked_since:
            host.removing = host.removing or "it was removed after the backup was saved"
            state.remove_host(host, at)
