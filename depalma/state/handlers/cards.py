"""Which GPUs a host has, and which of them its owner keeps out. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.model.cards import MAX_CARDS, MAX_NAME, Card
from depalma.model.characters import is_printable
from depalma.model.jobs import MAX_MEMORY_BYTES
from depalma.state.cluster_state import ClusterState
from depalma.state.commands import Applied, LogCommandRejected, NoteCards
from depalma.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.state.handlers.validation import bad_field
from depalma.state.hosts import Host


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


def named_cards(state: ClusterState, host: Host, names: str | float | None) -> tuple[str, ...] | LogCommandRejected:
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
