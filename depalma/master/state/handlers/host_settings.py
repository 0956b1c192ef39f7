"""Commands about the list of hosts: change one, remove one. [pure]

What runs on a host is never touched by them: a removed host's attempts are lost only by the rules that hold for every
lost host.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, RemoveHost, SetHost
from depalma.master.state.handlers.host_lifecycle import groups_problem, labels_problem, numbers_problem, unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, resources_problem
from depalma.master.state.hosts import Host
from depalma.model.text.amounts import counted

_MAX_BY = 200
_ATTRIBUTES = {"slots": "configured_slots"}  #: of a host, where they are not named like its settings


@handler
def set_host(state: ClusterState, command: SetHost) -> Applied | LogCommandRejected:
    """Changes groups, labels, priority level, slots or GPUs; effective with the next placement."""
    if known := state.dedup.find("set_host", command.request):
        return Applied(known.value, state.version)
    changes = changes_of_host(state, command)
    if isinstance(changes, LogCommandRejected):
        return changes
    for field, (_, value) in changes.items():
        setattr(state.hosts[command.host], _ATTRIBUTES.get(field, field), value)
    if changes:
        state.events.add("host.changed", command.at, host=command.host, detail={"fields": ",".join(changes)})
        state.changes.hosts.add(command.host)
    state.dedup.keep("set_host", command.request, None, command.at)
    return Applied(None, state.version)


def changes_of_host(state: ClusterState, command: SetHost) -> dict[str, tuple[object, object]] | LogCommandRejected:
    """Returns the present and the new value of each setting that a log command changes, or its refusal."""
    host = host_that_stays(state, command.host)
    if isinstance(host, LogCommandRejected):
        return host
    labels = {key: value for key, value in host.labels.items() if key not in command.drop_labels} | command.labels
    wrong = groups_problem(command.groups or ()) or labels_problem(labels)
    wrong = wrong or numbers_problem(command.slots, command.gpus, command.priority)
    resources = {name: number for name, number in {**host.resources, **command.resources}.items() if number}
    if wrong := wrong or resources_problem(command.resources) or resources_problem(resources):
        return wrong
    settings = {
        "groups": (host.groups, command.groups),
        "labels": (host.labels, labels),
        "priority": (host.priority, command.priority),
        "slots": (host.configured_slots, command.slots),
        "gpus": (host.gpus, command.gpus),
        "resources": (host.resources, resources),
    }
    return {field: (old, new) for field, (old, new) in settings.items() if new is not None and new != old}


@handler
def remove_host(state: ClusterState, command: RemoveHost) -> Applied | LogCommandRejected:
    """Removes an idle host at once; with `force`, a busy one after its last attempt. Answers Applied(live attempts)."""
    if known := state.dedup.find("remove_host", command.request):
        return Applied(known.value, state.version)
    host = host_to_remove(state, command)
    if isinstance(host, LogCommandRejected):
        return host
    live = len(host.attempts)
    if not host.removing:
        host.removing = f"removed{' by ' + command.by if command.by else ''}"
        if live:
            state.events.add("host.removing", command.at, host=host.name, detail={"tasks": live})
        state.settle_host(host, command.at)
    state.dedup.keep("remove_host", command.request, live, command.at)
    return Applied(live, state.version)


def host_to_remove(state: ClusterState, command: RemoveHost) -> Host | LogCommandRejected:
    """Returns the host that a log command removes, or its refusal."""
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    if len(command.by) > _MAX_BY:
        return bad_field("by", command.by, f"at most {_MAX_BY} characters")
    if host.attempts and not command.force:
        tasks = counted(len(host.attempts), "task")
        return LogCommandRejected("host_busy", f"host {host.name} has {tasks}; drain it first, or force the removal")
    return host


def host_that_stays(state: ClusterState, name: str) -> Host | LogCommandRejected:
    """Returns a host that may be changed, or the refusal: there is none of this name, or it is being removed."""
    host = state.hosts.get(name)
    if host is None:
        return unknown_host(name)
    if host.removing:
        return LogCommandRejected("host_removed", f"host {host.name} is being removed: {host.removing}")
    return host
