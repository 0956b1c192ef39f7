"""Commands about the owners of machines: what they allow, and whether they use the machine now. [pure]

Only the host can see whether its owner uses it, and it acts on its tasks by itself, at once. The state records that, so
that no leader gives the host work meanwhile and everybody can see why.
"""

from __future__ import annotations

from depalma.model.owner_policy import STEPS, BadOwnerPolicy, OwnerPolicy, changed
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, NoteOwner, SetOwner
from depalma.state.event_log import Detail
from depalma.state.handlers.cards import named_cards
from depalma.state.handlers.host_lifecycle import unknown_host
from depalma.state.handlers.host_settings import host_that_stays
from depalma.state.handlers.validation import bad_field
from depalma.state.hosts import OwnerPresence

_MAX_REASON = 500


def set_owner(state: ClusterState, command: SetOwner) -> Applied | LogCommandRejected:
    """Changes the policy of a host; its agent is told at once."""
    if known := state.dedup.find("set_owner", command.request):
        return Applied(known.value, state.version)
    host = host_that_stays(state, command.host)
    if isinstance(host, LogCommandRejected):
        return host
    if command.from_file and host.owner_given:
        return LogCommandRejected("owner_given", f"what the owner of host {host.name} allows was said before")
    # The kept cards are stored beside the policy, not in it.
    changes = dict(command.changes)
    withheld = () if command.anew else host.withheld_cards
    named = named_cards(state, host, changes.pop("keep_gpus")) if "keep_gpus" in changes else withheld
    if isinstance(named, LogCommandRejected):
        return named
    try:
        policy = changed(OwnerPolicy() if command.anew else host.owner_policy, changes)
    except BadOwnerPolicy as wrong:
        return bad_field(wrong.field, wrong.given, wrong.allowed)
    if (policy, named) != (host.owner_policy, host.withheld_cards):
        host.owner_policy, host.withheld_cards = policy, named
        state.events.add("host.changed", command.at, host=host.name, detail={"fields": "owner"})
    host.owner_given = True
    state.changes.hosts.add(host.name)
    state.dedup.keep("set_owner", command.request, None, command.at)
    return Applied(None, state.version)


def note_owner(state: ClusterState, command: NoteOwner) -> Applied | LogCommandRejected:
    """Records whether the host's owner uses the machine, and how far its tasks were evicted. Refuses a stale agent."""
    host = state.hosts.get(command.host)
    if host is None:
        return unknown_host(command.host)
    if command.incarnation != host.incarnation or command.incarnation in host.over:
        return LogCommandRejected("stale_incarnation", f"host {host.name} has another incarnation now")
    if command.step not in ("", *STEPS.values()):
        return bad_field("step", command.step, ", ".join(STEPS.values()))
    if len(command.reason) > _MAX_REASON:
        return bad_field("reason", command.reason, f"at most {_MAX_REASON} characters")
    before = host.presence
    presence = None
    if command.reason:
        since = command.at if before is None else before.since
        presence = OwnerPresence(since, command.reason, command.step, command.suspended)
    if presence == before:
        return Applied(None, state.version)
    host.presence = presence
    if presence is None and host.state == "up":
        host.set_state("up", "", command.at)
    detail: Detail = {"reason": command.reason, "step": command.step} if command.reason else {}
    if presence is None:
        kind = "host.owner_left"
    elif before is None:
        kind = "host.owner_returned"
    else:
        kind = "host.making_way"
    state.events.add(kind, command.at, host=host.name, detail=detail)
    state.changes.hosts.add(host.name)
    state.changes.jobs.update(host.by_job)
    return Applied(None, state.version)
