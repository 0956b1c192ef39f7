"""How a host isolates users from each other. [pure]"""

from __future__ import annotations

from msgspec import Struct

#: Said of a host whose `Isolation.refuses_personal_jobs` is set.
NO_SANDBOX = (
    "has no sandbox, and so takes no job of a personal token; "
    "allow user namespaces there, or set `allow_no_sandbox: true` in its entry of the masters' cluster file"
)


class Isolation(Struct, frozen=True, gc=False):
    """An agent's report of how its host isolates users."""

    method: str = ""  #: accounts, namespaces, landlock or none; empty = not known
    is_root: bool = False
    keys: tuple[str, ...] = ()  #: those that its account can read and that no agent needs
    #: what the method would be without `accounts`, if that is not `namespaces`
    weaker_method: str = ""
    #: It has no sandbox, and the cluster file does not allow that. The leader fills this in, so the facts in logs of
    #: earlier releases refuse nothing.
    refuses_personal_jobs: bool = False

    @property
    def denies_namespaces(self) -> bool:
        """Whether the host is known to deny user namespaces to the agent's account."""
        return (self.weaker_method or self.method) in ("landlock", "none")

    def text(self) -> str:
        """Returns this for humans, such as `people: namespaces, account: root, keys: token ca.key`."""
        parts = {"people": self.method, "account": "root" if self.is_root else "", "keys": " ".join(self.keys)}
        parts["without accounts"] = self.weaker_method
        return ", ".join(f"{name}: {value}" for name, value in parts.items() if value)
