"""Commands about hosts: add, up, suspect, recovered, lost. [pure]

An incarnation is one life of an agent process. It goes up once; suspect and back as often as need be; when it is lost
or replaced it is over for good, and nothing that it still says counts.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddHost,
    Applied,
    HostLost,
    HostRecovered,
    HostSuspect,
    HostUp,
    LogCommandRejected,
)
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.finishing import lose_attempts
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, name_problem, range_problem, resources_problem
from depalma.master.state.hosts import Host
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import Restore
from depalma.model.machines.gpus import MAX_GPUS
from depalma.model.machines.releases import release_of

_MAX_SLOTS = 100_000
_MAX_GROUPS = 100
_MAX_PRIORITY = 1_000_000


@handler
def add_host(state: ClusterState, command: AddHost) -> Applied | LogCommandRejected:
    """Makes a host known; it is `down` until its agent connects."""
    if known := state.dedup.find("add_host", command.request):
        return Applied(known.value, state.version)
    if wrong := new_host_problem(state, command):
        return wrong
    state.note_founding(command.at)
    host = state.hosts[command.name] = Host(
        command.name, command.groups, command.labels, command.priority, command.slots, command.gpus, command.at
    )
    host.resources = {name: number for name, number in command.resources.items() if number}
    host.from_file = command.from_file or command.name in state.removed
    state.removed.discard(command.name)
    state.events.add("host.added", command.at, host=command.name, detail={"groups": ",".join(command.groups)})
    state.changes.hosts.add(command.name)
    state.dedup.keep("add_host", command.request, None, command.at)
    return Applied(None, state.version)


def new_host_problem(state: ClusterState, command: AddHost) -> LogCommandRejected | None:
    """Refuses a host with invalid settings, or with a name that is not free."""
    wrong = name_problem("name", command.name) or groups_problem(command.groups)
    wrong = wrong or numbers_problem(command.slots, command.gpus, command.priority)
    if wrong := wrong or labels_problem(command.labels) or resources_problem(command.resources):
        return wrong
    if taken := state.hosts.get(command.name):
        going = ", which is being removed" if taken.removing else ""
        return LogCommandRejected("name_taken", f"there is a host {command.name} already{going}")
    if command.from_file and command.name in state.removed:
        return LogCommandRejected(
            "host_removed", f"host {command.name} of the cluster file was removed; host add brings it back"
        )
    return None


def groups_problem(groups: tuple[str, ...]) -> LogCommandRejected | None:
    """Refuses a list of groups of which one is no name, or is there twice."""
    for group in groups:
        if wrong := name_problem("groups", group):
            return wrong
    if len(groups) > _MAX_GROUPS or len(set(groups)) < len(groups):
        return bad_field("groups", list(groups), f"at most {_MAX_GROUPS}, each once")
    return None


def numbers_problem(slots: int | None, gpus: int | None, priority: int | None) -> LogCommandRejected | None:
    """Refuses numbers of a host that are out of range; None is fine."""
    wrong = range_problem("slots", slots or 0, 0, _MAX_SLOTS) or range_problem("gpus", gpus or 0, 0, MAX_GPUS)
    return wrong or range_problem("priority", priority or 0, -_MAX_PRIORITY, _MAX_PRIORITY)


def labels_problem(labels: dict[str, str]) -> LogCommandRejected | None:
    """Refuses labels that are too many or too long."""
    if len(labels) > 100 or any(len(key) + len(value) > 1000 for key, value in labels.items()):
        return bad_field("labels", sorted(labels), "at most 100 of at most 1000 characters")
    return None


def awaits_first_agent(state: ClusterState) -> bool:
    """Returns whether the cluster is new: no host has had an agent, and no task was ever assigned."""
    return not state.term and all(host.facts is None for host in state.hosts.values())


@handler
def host_up(state: ClusterState, command: HostUp) -> Steps[Applied | LogCommandRejected]:
    """Records that an agent has connected. Answers Applied(number of attempts lost).

    If it is a new incarnation, the attempts of the previous one are lost, except those that it has yet to report.
    """
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    if not command.incarnation:
        return bad_field("incarnation", "", "not empty")
    if wrong := range_problem("facts.slots", command.facts.slots, 0, _MAX_SLOTS):
        return wrong
    if command.incarnation in host.over:
        return _over(host, command.incarnation)
    if host.removing:
        return LogCommandRejected("host_removed", f"host {host.name} is being removed: {host.removing}")
    lost = 0
    if command.incarnation != host.incarnation:
        lost = yield from lose_attempts(
            state, host, "its agent was started anew", command.at, frozenset(command.unreported)
        )
        host.retire()
        host.incarnation = command.incarnation
        if not state.replays_before(5):  # Old rule: a new agent keeps the environments of the last one.
            # A reboot may have cost the host some of them. The new agent lists what it has as soon as it is welcomed.
            host.environments = host.installing = frozenset()
        for attempt in host.attempts.values():
            attempt.incarnation = command.incarnation
    if host.state != "up":
        host.set_state("up", "", command.at)
    # Old rule: a cluster whose first agent is from before 0.4 hides no GPUs.
    if awaits_first_agent(state) and release_of(command.facts.version) >= 4:
        state.hides_gpus = True
    if state.restore is not None and state.restore.at is None:
        state.restore = Restore(state.restore.first_job, command.at, state.restore.skipped)
    host.facts = command.facts
    if not command.facts.finds_cards:
        host.cards = ()
    if command.code_index >= 0:
        host.code_index = min(host.code_index, command.code_index)
    detail: Detail = {"incarnation": command.incarnation, "address": command.facts.address, "lost": lost}
    state.events.add("host.up", command.at, host=host.name, detail=detail)
    state.changes.hosts.add(host.name)
    return Applied(lost, state.version)


@handler
def host_suspect(state: ClusterState, command: HostSuspect) -> Applied | LogCommandRejected:
    """Marks a host as suspect, so that it gets no new work. Its tasks stay."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up",))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    host.set_state("suspect", command.reason, command.at, command.problem)
    state.events.add("host.suspect", command.at, host=host.name, detail={"reason": command.reason})
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


@handler
def host_recovered(state: ClusterState, command: HostRecovered) -> Applied | LogCommandRejected:
    """Marks a suspect host as up again, so that it gets work."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("suspect",))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    host.set_state("up", "", command.at)
    state.events.add("host.recovered", command.at, host=host.name)
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


@handler
def host_lost(state: ClusterState, command: HostLost) -> Steps[Applied | LogCommandRejected]:
    """Ends the incarnation; its tasks run elsewhere. Answers Applied(attempts lost)."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    host.set_state("lost", command.reason, command.at)
    state.events.add("host.lost", command.at, host=host.name, detail={"reason": command.reason})
    lost = yield from lose_attempts(state, host, f"host {host.name} was lost: {command.reason}", command.at)
    host.retire()
    state.changes.hosts.add(host.name)
    return Applied(lost, state.version)


def refusal_for(host: Host | None, name: str, incarnation: str, states: tuple[str, ...]) -> LogCommandRejected | None:
    """Refuses a log command unless the host exists, has this incarnation, and is in one of `states`."""
    if host is None:
        return unknown_host(name)
    if incarnation in host.over:
        return _over(host, incarnation)
    if incarnation != host.incarnation:
        return LogCommandRejected("stale_incarnation", f"host {name} has another incarnation now")
    if host.state not in states:
        return LogCommandRejected("wrong_state", f"host {name} is {host.state}, not {' or '.join(states)}")
    return None


def _over(host: Host, incarnation: str) -> LogCommandRejected:
    """Returns the refusal of a message from an agent process that was declared lost or has been replaced."""
    return LogCommandRejected(
        "incarnation_over", f"incarnation {incarnation} of host {host.name} is over; come back as a new one"
    )


def unknown_host(name: str) -> LogCommandRejected:
    return LogCommandRejected("unknown_host", f"there is no host {name}")
