"""How a host keeps users apart, as a part of its text `limits`, which masters of every release keep. [pure]"""

from __future__ import annotations

from typing import NamedTuple


class Isolation(NamedTuple):
    """What an agent says of itself."""

    method: str  #: accounts, namespaces, landlock or none; empty = its release has no sandboxes
    is_root: bool
    keys: tuple[str, ...]  #: those that its account can read and that no agent needs

    def text(self) -> str:
        """Returns `people: namespaces, account: root, keys: token ca.key`."""
        parts = {"people": self.method, "account": "root" if self.is_root else "", "keys": " ".join(self.keys)}
        return ", ".join(f"{name}: {value}" for name, value in parts.items() if value)

    @classmethod
    def of(cls, limits: str) -> Isolation:
        """Returns what a host's text says."""
        parts = dict(part.partition(": ")[::2] for part in limits.split(", "))
        return cls(parts.get("people", ""), parts.get("account") == "root", tuple(parts.get("keys", "").split()))
