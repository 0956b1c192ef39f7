"""How a host isolates users from each other. [pure]

This is encoded in the text `HostFacts.limits`, which masters of every release store.
"""

from __future__ import annotations

from typing import NamedTuple


class Isolation(NamedTuple):
    """An agent's report of how its host isolates users."""

    method: str  #: accounts, namespaces, landlock or none; empty = its release has no sandboxes
    is_root: bool
    keys: tuple[str, ...]  #: those that its account can read and that no agent needs
    #: what the method would be without `accounts`, if that is not `namespaces`
    weaker_method: str = ""

    @property
    def denies_namespaces(self) -> bool:
        """Whether the host is known to deny user namespaces to the agent's account."""
        return (self.weaker_method or self.method) in ("landlock", "none")

    def text(self) -> str:
        """Returns the form for `HostFacts.limits`, such as `people: namespaces, account: root, keys: token ca.key`."""
        parts = {"people": self.method, "account": "root" if self.is_root else "", "keys": " ".join(self.keys)}
        parts["without accounts"] = self.weaker_method
        return ", ".join(f"{name}: {value}" for name, value in parts.items() if value)

    @classmethod
    def of(cls, limits: str) -> Isolation:
        """Parses the isolation out of a host's `limits`, into which `text` has written it."""
        parts = dict(part.partition(": ")[::2] for part in limits.split(", "))
        keys = tuple(parts.get("keys", "").split())
        return cls(parts.get("people", ""), parts.get("account") == "root", keys, parts.get("without accounts", ""))
