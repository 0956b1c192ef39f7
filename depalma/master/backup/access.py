"""Who may use the cluster. [pure]

A change of access triggers a backup at once, and a restore applies the newest known access, so that it does not bring
back a revoked token or host. Jobs and data sets may have been closed at any moment, so a restore closes them all.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.users import User, Users
from depalma.model.machines.hosts import Revocations


class Access(Struct, frozen=True):
    """The users with their roles and tokens, the names of hosts and masters, and what was revoked."""

    people: tuple[User, ...] = ()
    hosts: tuple[str, ...] = ()
    masters: tuple[str, ...] = ()
    revocations: Revocations = Revocations()


class Closed(Struct, frozen=True):
    """Something that was open to other users in a saved state, and is not after the restore."""

    kind: Literal["job", "schedule", "data set"]
    name: str  #: of a job, its id
    user: str
    readers: tuple[str, ...]
    share: tuple[str, ...] = ()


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


def close_all(state: ClusterState) -> tuple[Closed, ...]:
    """Takes the readers and guests off every job, schedule and data set of a restored state, and returns them.

    Archived jobs keep their readers, since nobody can have changed these.
    """
    closed = []
    for job in state.jobs.values():
        if (spec := job.spec).readers or spec.share:
            closed.append(Closed("job", str(job.id), spec.user, spec.readers, spec.share))
            job.change_spec({"readers": (), "share": ()})
    for schedule in state.schedules.values():
        if (spec := schedule.spec).readers or spec.share:
            closed.append(Closed("schedule", schedule.name, spec.user, spec.readers, spec.share))
            schedule.spec = replace(spec, readers=(), share=())
    for name, data_set in state.data_sets.items():
        if data_set.readers:
            closed.append(Closed("data set", name, data_set.user, data_set.readers))
            state.data_sets[name] = replace(data_set, readers=())
    return tuple(closed)
