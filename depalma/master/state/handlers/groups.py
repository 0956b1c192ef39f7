"""Commands about groups of hosts. [pure]

A group is the hosts that are in it: it begins with the first and ends with the last. A job may name a group that no
host is in: it waits, and `why -v` says so. When one of the hosts of a command is unknown, none is changed.
"""

from __future__ import annotations

from collections.abc import Iterable

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddToGroup, Applied, LogCommandRejected, RemoveGroup, SetGroup
from depalma.master.state.handlers.host_lifecycle import groups_problem, unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, name_problem

_NAMED_JOBS = 5


@handler
def set_group(state: ClusterState, command: SetGroup) -> Applied | LogCommandRejected:
    """Makes these hosts the only members of the group. Answers Applied(number of hosts that changed)."""
    return _change(state, command, "set_group")


@handler
def add_to_group(state: ClusterState, command: AddToGroup) -> Applied | LogCommandRejected:
    """Adds these hosts to the group. Answers Applied(number of hosts that changed)."""
    return _change(state, command, "add_to_group")


@handler
def remove_group(state: ClusterState, command: RemoveGroup) -> Applied | LogCommandRejected:
    """Removes these hosts from the group, or all if none is named. Answers Applied(number of hosts that changed)."""
    return _change(state, command, "remove_group")


def members_after(state: ClusterState, command: SetGroup | AddToGroup | RemoveGroup) -> set[str] | LogCommandRejected:
    """Returns the hosts that a log command leaves in its group, or its refusal."""
    if not isinstance(command, RemoveGroup):
        staying = members(state, command.group) if isinstance(command, AddToGroup) else []
        return _group_problem(state, command) or {*command.hosts, *staying}
    group = command.group
    there = set(members(state, group))
    if not there:
        return LogCommandRejected("unknown_group", f"there is no group {group}: no host is in it")
    if strangers := [name for name in command.hosts if name not in there]:
        return unknown_host(strangers[0]) if strangers[0] not in state.hosts else _not_in(strangers[0], group)
    left = there - set(command.hosts) if command.hosts else set()
    jobs = waiting_for(state, group) if not left and not command.force else []
    if jobs:
        more = f" and {len(jobs) - _NAMED_JOBS} more" if len(jobs) > _NAMED_JOBS else ""
        named = ", ".join(map(str, jobs[:_NAMED_JOBS])) + more
        return LogCommandRejected(
            "group_in_use", f"no host would be left in group {group}, which queued jobs name: {named}"
        )
    return left


def members(state: ClusterState, group: str) -> list[str]:
    """Returns the names of the hosts of a group."""
    return [host.name for host in state.hosts.values() if group in host.groups]


def _group_problem(state: ClusterState, command: SetGroup | AddToGroup) -> LogCommandRejected | None:
    """Refuses an invalid group name, an empty list of hosts, an unknown host, or one with too many groups."""
    if wrong := name_problem("group", command.group):
        return wrong
    if not command.hosts:
        return bad_field("hosts", [], "at least one: a group is its hosts")
    for name in dict.fromkeys(command.hosts):
        host = state.hosts.get(name)
        if host is None:
            return unknown_host(name)
        if command.group not in host.groups and (wrong := groups_problem((*host.groups, command.group))):
            return wrong
    return None


def _change(
    state: ClusterState, command: SetGroup | AddToGroup | RemoveGroup, kind: str
) -> Applied | LogCommandRejected:
    """Gives the group its new members, and caches the number of changed hosts as the request's answer."""
    if known := state.dedup.find(kind, command.request):
        return Applied(known.value, state.version)
    wanted = members_after(state, command)
    if isinstance(wanted, LogCommandRejected):
        return wanted
    group, changed = command.group, 0
    for host in state.hosts.values():
        inside = group in host.groups
        if (host.name in wanted) != inside:
            host.groups = tuple(name for name in host.groups if name != group) if inside else (*host.groups, group)
            state.changes.hosts.add(host.name)
            changed += 1
    if changed:
        hosts = _listed(members(state, group))
        state.events.add("group.changed", command.at, detail={"group": group, "hosts": hosts, "changed": changed})
    state.dedup.keep(kind, command.request, changed, command.at)
    return Applied(changed, state.version)


def _listed(names: Iterable[str]) -> str:
    """Joins host names for an event, cut to 500 characters."""
    text = ",".join(names)
    return text if len(text) <= 500 else text[:499] + "…"


def waiting_for(state: ClusterState, group: str) -> list[int]:
    """Returns the jobs that still have tasks for the group: queued ones, or some to come."""
    return [
        job.id
        for job in state.jobs.values()
        if job.spec.group == group and not job.is_final and (job.queued or job.open)
    ]


def _not_in(host: str, group: str) -> LogCommandRejected:
    return LogCommandRejected("not_in_group", f"host {host} is not in group {group}")
