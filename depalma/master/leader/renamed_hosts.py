"""Recognises a known machine under a new name, and tells it from a second agent that is there on purpose. [pure]"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

import msgspec

from depalma.master.state.commands import AnyLogCommand, DrainHost, RemoveHost, SetHost, SetHostUser, SetOwner
from depalma.master.state.hosts import Host
from depalma.model.machines.hosts import HostIdentity

_ALIVE = ("up", "suspect")


def former_names(new: Host, identity: HostIdentity, hosts: Iterable[Host], listed: Container[str]) -> list[Host]:
    """Returns the hosts that `new` replaces when its first agent connects. `listed`: those of the cluster file."""
    same = (old for old in hosts if old.identity.installation == identity.installation and not old.removing)
    return [old for old in same if _is_replaced(old, new, identity, listed)]


def _is_replaced(old: Host, new: Host, identity: HostIdentity, listed: Container[str]) -> bool:
    """Returns whether `new` is the host `old` under a new name, and not a second agent from the same installation."""
    if new.name in listed and (old.from_file or old.name in listed):
        return old.name not in listed
    if old.configured_slots and new.configured_slots:
        return False  # somebody has divided the machine
    return old.state not in _ALIVE or identity.joined or old.identity.joined


def hand_over(old: Host, new: Host, at: float) -> Iterator[AnyLogCommand]:
    """Yields the log commands that give the new name the settings that it lacks, and then remove the old one."""
    yield SetHost(
        "",
        new.name,
        at,
        groups=new.groups or old.groups,
        priority=new.priority or old.priority,
        slots=new.configured_slots or old.configured_slots,
        gpus=new.gpus or old.gpus,
        labels=new.labels or old.labels,
        resources=new.resources or old.resources,
    )
    if old.owner_given and not new.owner_given:
        yield SetOwner("", new.name, msgspec.structs.asdict(old.owner_policy), at)
    if old.withheld_cards and not new.withheld_cards:
        yield SetOwner("", new.name, {"keep_gpus": ",".join(old.withheld_cards)}, at)
    if old.person and not new.person:
        yield SetHostUser("", new.name, old.person, at)
    if old.drain is not None and new.drain is None:
        yield DrainHost("", new.name, None, at, old.drain.reason, old.drain.by)
    yield RemoveHost("", old.name, True, at, f"its new name {new.name}")


def doubled(hosts: Iterable[Host]) -> list[list[str]]:
    """Returns the groups of live hosts that share a machine and overbook it, because one has no configured slots."""
    by_machine: dict[str, list[Host]] = {}
    for host in hosts:
        if host.identity.machine and host.state in _ALIVE and not host.removing:
            by_machine.setdefault(host.identity.machine, []).append(host)
    return [
        sorted(host.name for host in sharing)
        for sharing in by_machine.values()
        if len(sharing) > 1 and not all(host.configured_slots for host in sharing)
    ]
