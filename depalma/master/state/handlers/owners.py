"""Commands about the owners of machines: what they allow, which GPUs they keep out, whether they are there. [pure]

Only the host can see whether its owner uses it, and it acts on its tasks by itself, at once. The state records that, so
that no leader gives the host work meanwhile and everybody can see why.
"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected, NoteCards, NoteOwner, SetOwner
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.master.state.handlers.host_settings import host_that_stays
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.hosts import Host, OwnerPresence
from depalma.model.jobs import MAX_MEMORY_BYTES
from depalma.model.machines.gpus import MAX_CARDS, MAX_NAME, Card
from depalma.model.machines.owner_policy import STEPS, BadOwnerPolicy, OwnerPolicy, changed
from depalma.model.text.characters import is_printable

_MAX_REASON = 500


@handler
def set_owner(state: ClusterState, command: SetOwner) -> Applied | LogCommandRejected:
    """Changes the policy of a host; its agent is told at once."""
    if known := state.dedup.find("set_owner", command.request):
        return Applied(known.value, state.version)
    wanted = policy_after(state, command)
    if isinstance(wanted, LogCommandRejected):
        return wanted
    host, (policy, named) = state.hosts[command.host], wanted
    if (policy, named) != (host.owner_policy, host.withheld_cards):
        host.owner_policy, host.withheld_cards = policy, named
        state.events.add("host.changed", command.at, host=host.name, detail={"fields": "owner"})
    host.owner_given = True
    state.changes.hosts.add(host.name)
    state.dedup.keep("set_owner", command.request, None, command.at)
    return Applied(None, state.version)


def policy_after(state: ClusterState, command: SetOwner) -> tuple[OwnerPolicy, tuple[str, ...]] | LogCommandRejected:
    """Returns the policy and the kept cards that a log command gives its host, or its refusal."""
    host = host_that_stays(state, command.host)
    if isinstance(host, LogCommandRejected):
        return host
    if command.from_file and host.owner_given:
        return LogCommandRejected("owner_given", f"what the owner of host {host.name} allows was said before")
    # The kept cards are stored beside the policy, not in it.
    changes = dict(command.changes)
    withheld = () if command.anew else host.withheld_cards
    named = _named_cards(state, host, changes.pop("keep_gpus")) if "keep_gpus" in changes else withheld
    if isinstance(named, LogCommandRejected):
        return named
    try:
        policy = changed(OwnerPolicy() if command.anew else host.owner_policy, changes)
    except BadOwnerPolicy as wrong:
        return bad_field(wrong.field, wrong.given, wrong.allowed)
    return policy, named


@handler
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


@handler
def note_cards(state: ClusterState, command: NoteCards) -> Applied | LogCommandRejected:
    """Records the GPUs that a host's agent has found. A GPU in use keeps its number, even if it has gone missing."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    found = {card.uuid: card for card in command.cards if _is_valid(card)}
    if len(found) < len(command.cards) or len(found) > MAX_CARDS:
        return bad_field("cards", f"{len(command.cards)} cards", f"at most {MAX_CARDS}, each with a UUID of its own")
    # Attempts name their cards by number, so all cards up to the last one in use keep their numbers.
    last_held = max((gpu for gpu in host.taken if isinstance(gpu, int)), default=-1)
    fixed = [found.pop(card.uuid, replace(card, is_missing=True)) for card in host.cards[: last_held + 1]]
    host.cards = (*fixed, *found.values())[:MAX_CARDS]
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


def _is_valid(card: Card) -> bool:
    """Returns whether the texts and the memory size that an agent reports of a GPU are fit to be stored and shown."""
    if card.driver and not all(len(text) <= MAX_NAME and is_printable(text) for text in card.driver.texts):
        return False
    has_names = all(0 < len(text) <= MAX_NAME and is_printable(text) for text in (card.uuid, card.model))
    return has_names and 0 <= card.memory_bytes <= MAX_MEMORY_BYTES


def _named_cards(state: ClusterState, host: Host, names: str | float | None) -> tuple[str, ...] | LogCommandRejected:
    """Returns the UUIDs of the GPUs that an owner withholds from tasks, or a refusal.

    `names` is `all`, `none`, or numbers and UUIDs with commas between them.
    """
    if names in ("", "none"):
        return ()
    if names == "all" and host.cards:
        return tuple(card.uuid for card in host.cards)
    listed = {name.strip() for name in str(names).split(",")}
    if not host.cards:
        # A host that is renamed takes over the list of its old name before its agent has told any card.
        if any(listed == set(other.withheld_cards) for other in state.hosts.values()):
            return tuple(sorted(listed))
        return bad_field("keep_gpus", names, f"none, since the agent of {host.name} has reported no GPU")
    known = {card.uuid: card.uuid for card in host.cards} | {str(gpu): card.uuid for gpu, card in enumerate(host.cards)}
    if not known.keys() >= listed:
        return bad_field("keep_gpus", names, f"all, none, or UUIDs and numbers up to {len(host.cards) - 1} with commas")
    return tuple(sorted({known[name] for name in listed}))
