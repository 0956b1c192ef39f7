"""Hosts and groups: how they are set up, whether they are there, how a machine joins. [pure]"""

from __future__ import annotations

import msgspec

from depalma.master.state.commands.base import LogCommand
from depalma.model import AttemptRef, HostFacts
from depalma.model.machines.gpus import Card
from depalma.model.machines.hosts import HostProblem


class AddHost(LogCommand, frozen=True, tag="host.add"):
    """Makes a host known. `from_file`: the cluster file lists it (before there was this field, all were of it); such a
    one is refused if it was removed since. Refused if the name is taken."""

    request: str
    name: str
    groups: tuple[str, ...]
    labels: dict[str, str]
    priority: int
    slots: int
    gpus: int
    at: float
    from_file: bool = True
    resources: dict[str, int] = msgspec.field(default_factory=dict)


class HostUp(LogCommand, frozen=True, tag="host.up"):
    """An agent process (`incarnation`) of the host is connected. Attempts of an earlier one are lost, but for those
    that are `unreported`: they ended, or it has taken them over. `code_index` is what the agent has (its directory may
    have been wiped): it lowers what was acknowledged, never raises it; -1 = not said. Answers Applied(attempts
    lost)."""

    host: str
    incarnation: str
    facts: HostFacts
    at: float
    code_index: int = -1
    unreported: tuple[AttemptRef, ...] = ()


class HostSuspect(LogCommand, frozen=True, tag="host.suspect"):
    """The host went silent, or is unhealthy (model/machines/hosts.py): no new work, its tasks stay."""

    host: str
    incarnation: str
    reason: str
    at: float
    problem: HostProblem | None = None  #: None if it went silent


class HostRecovered(LogCommand, frozen=True, tag="host.recovered"):
    """A suspect host was heard again in time or is healthy again, with the same incarnation: nothing was lost."""

    host: str
    incarnation: str
    at: float


class HostLost(LogCommand, frozen=True, tag="host.lost"):
    """Lease and margin are over, or its monitor said that everything is dead: its tasks run elsewhere."""

    host: str
    incarnation: str
    reason: str
    at: float


class ExtendLeases(LogCommand, frozen=True, tag="task.extend_leases"):
    """These attempts may go on for so many seconds after their host's last heartbeat."""

    host: str
    incarnation: str
    leases: tuple[tuple[AttemptRef, float], ...]
    at: float


class LoseAttempts(LogCommand, frozen=True, tag="task.lose"):
    """These attempts are dead and run elsewhere, while others of their host may still live."""

    host: str
    incarnation: str
    tasks: tuple[AttemptRef, ...]
    reason: str
    at: float


class SetHost(LogCommand, frozen=True, tag="host.set"):
    """Changes the given fields of a host; None leaves a field alone. `labels` and `resources` are merged, where 0
    removes a resource and `drop_labels` remove labels. Running tasks stay.
    """

    request: str
    host: str
    at: float
    groups: tuple[str, ...] | None = None
    priority: int | None = None
    slots: int | None = None
    gpus: int | None = None
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    drop_labels: tuple[str, ...] = ()
    resources: dict[str, int] = msgspec.field(default_factory=dict)


class RemoveHost(LogCommand, frozen=True, tag="host.remove"):
    """Takes a host off the list. Refused while attempts live there; with `force` it gets no more work and is gone as
    soon as none of them can live any more (its agent's word, or HostLost). Answers Applied(attempts it waits for)."""

    request: str
    host: str
    force: bool
    at: float
    by: str = ""


class DrainHost(LogCommand, frozen=True, tag="host.drain"):
    """The host gets no new work until UndrainHost. `deadline_at`: then what still runs there is moved; None = never.
    Said again, it changes deadline and reason. Answers Applied(attempts that live there)."""

    request: str
    host: str
    deadline_at: float | None
    at: float
    reason: str = ""
    by: str = ""
    awaits_copies: bool = False  #: it keeps data that has too few copies elsewhere: the drain lasts until NoteCopies


class NoteCopies(LogCommand, frozen=True, tag="host.note_copies"):
    """No data depends any more on a host whose drain began at `drain_at`."""

    host: str
    drain_at: float
    at: float


class UndrainHost(LogCommand, frozen=True, tag="host.undrain"):
    """The host gets work again."""

    request: str
    host: str
    at: float


class SetOwner(LogCommand, frozen=True, tag="host.set_owner"):
    """Changes what the owner of a host allows: fields of OwnerPolicy by name, the others stay; with `anew` those have
    their defaults. `from_file`: the cluster file says so; refused if anybody has said so before."""

    request: str
    host: str
    changes: dict[str, bool | float | str | None]
    at: float
    anew: bool = False
    from_file: bool = False


class NoteOwner(LogCommand, frozen=True, tag="host.note_owner"):
    """The owner of a host uses it (`reason`), or does not any more (empty); how far its tasks were evicted."""

    host: str
    incarnation: str
    reason: str
    step: str
    suspended: bool
    at: float


class NoteCards(LogCommand, frozen=True, tag="host.note_cards"):
    """All GPUs that the agent of a host has found."""

    host: str
    incarnation: str
    cards: tuple[Card, ...]
    at: float


class InviteHost(LogCommand, frozen=True, tag="host.invite"):
    """Lets a machine that knows the secret join as this host, once, until it expires. The log has the hash only."""

    request: str
    secret_hash: str
    host: str
    expires_at: float
    at: float
    by: str = ""


class JoinHost(LogCommand, frozen=True, tag="host.join"):
    """Uses an invitation; `request` is the joining machine's own, and needed."""

    request: str
    secret_hash: str
    address: str
    at: float


class RevokeHost(LogCommand, frozen=True, tag="host.revoke"):
    """Ends the credentials of a host for good, and removes it by force if it is there. `token_hash`: of the agents'
    common token, if that ends too. Answers Applied(1 if it did)."""

    request: str
    host: str
    token_hash: str
    at: float


class SetGroup(LogCommand, frozen=True, tag="group.set"):
    """The group has exactly these hosts from now on."""

    request: str
    group: str
    hosts: tuple[str, ...]
    at: float


class AddToGroup(LogCommand, frozen=True, tag="group.add"):
    """The group has these hosts, too."""

    request: str
    group: str
    hosts: tuple[str, ...]
    at: float


class RemoveGroup(LogCommand, frozen=True, tag="group.remove"):
    """Takes hosts out of the group, all of them when none is named. Refused, unless `force`, when it would be left
    without any host while a job with queued tasks names it."""

    request: str
    group: str
    hosts: tuple[str, ...]
    force: bool
    at: float
