"""Tells the machine that a service was made for from others that mount the same home directory, or have a copy of
it."""

from __future__ import annotations

import os
from pathlib import Path

#: Machine id, host name and hardware addresses, by kind; a machine may have none or several of each.
Marks = dict[str, list[str]]


def own() -> Marks:
    """Returns the machine id, host name and hardware addresses of this machine."""
    cards = [card for card in Path("/sys/class/net").glob("*") if card.name != "lo"]
    # The addresses of bridges are derived from the machine id, so they count only where there is no hardware.
    cards = [card for card in cards if (card / "device").exists()] or cards
    return {
        "id": _words(Path("/etc/machine-id")),
        "name": [os.uname().nodename.partition(".")[0]],
        "cards": sorted(address for card in cards for address in _words(card / "address") if address.strip("0:")),
    }


def same_machine(recorded: Marks, found: Marks) -> bool:
    """Returns whether two sets of marks are of one machine: at least half of the kinds that both have must agree.

    No kind decides alone: clones share the id, machines are renamed, and network cards are replaced.
    """
    votes = [bool(set(marks) & set(found[kind])) for kind, marks in recorded.items() if marks and found.get(kind)]
    return 2 * sum(votes) >= len(votes)


def _words(file: Path) -> list[str]:
    """Returns the words of a file; none if the file cannot be read."""
    try:
        return file.read_text(errors="replace").split()
    except OSError:
        return []
