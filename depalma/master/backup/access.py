"""Who may use the cluster. [pure]

A change of access triggers a backup at once, and a restore applies the newest known access, so that it does not bring
back a revoked token or host.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.readers import drop_reader
from depalma.master.state.users import User, Users
from depalma.model.machines.hosts import Revocations


class Access(Struct, frozen=True):
    """The users with their roles and tokens, the names of hosts and masters, and what was revoked."""

    people: tuple[User, ...] = ()
    hosts: tuple[str, ...] = ()
    masters: tuple[str, ...] = ()
    revocations: Revocations = Revocations()


def access_of(state: ClusterState) -> Access:
    """Returns a copy of who has access in a state.

    The tokens' times of last use are left out, so that using a token does not count as a change of access.
    """
    users = tuple(
        replace(user, tokens={name: replace(token, used_at=None) for name, token in user.tokens.items()})
        for user in state.users.by_name.values()
    )
    hosts = tuple(name for name, host in state.hosts.items() if not host.removing)
    return Access(users, hosts, tuple(state.masters), state.revocations)


def without_tokens(access: Access) -> Access:
    """Returns a copy of `access` in which all personal tokens are revoked."""
    return replace(access, people=tuple(replace(user, tokens={}) for user in access.people))


def impose(access: Access, state: ClusterState) -> None:
    """Applies newer access to a restored state: its users and revocations, and the removal of hosts.

    No task may be running in the state.
    """
    if access.people != access_of(state).people:
        same = {(user.name, user.created_at) for user in access.people}
        for user in state.users.by_name.values():
            if (user.name, user.created_at) not in same:  # Whoever has the name now is somebody else.
                drop_reader(state, user.name)
        state.users = Users()
        for user in access.people:
            state.users.put(user)
    # These hosts are removed even if `access` lists them, because another machine may have the name by now.
    revoked_since = access.revocations.hosts[len(state.revocations.hosts) :]
    state.revocations = access.revocations
    at = state.events.records[-1].at
    for host in list(state.hosts.values()):
        if host.person not in state.users.by_name:
            host.person = ""
        if host.name not in access.hosts or host.name in revoked_since:
            host.removing = host.removing or "it was removed after the backup was saved"
            state.remove_host(host, at)
