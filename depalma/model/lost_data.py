"""Says what can be done about a blob that no connected machine has. [pure]"""

from __future__ import annotations

from collections.abc import Sequence

_NAMED_HOSTS = 5


def where_it_may_be(absent_hosts: Sequence[str]) -> str:
    """Returns advice about a blob that no connected machine has. `absent_hosts` are those that may still have it."""
    if not absent_hosts:
        return "the data is lost: send or compute it again, or restore a backup that has it"
    names = _listed(absent_hosts)
    return f"the data may be on a host that is not connected ({names}); if one is gone for good, use `host remove`"


def silent_holders(digest: str, hosts: Sequence[str]) -> str:
    """Returns why a blob cannot be read while the hosts that have it, or may have it, are silent."""
    return f"blob {digest[:12]} cannot be read until a host that may have it answers again ({_listed(hosts)})"


def _listed(hosts: Sequence[str]) -> str:
    return ", ".join(hosts[:_NAMED_HOSTS]) + (", …" if len(hosts) > _NAMED_HOSTS else "")
