"""Says what can be done about a blob that no connected machine has. [pure]"""

from __future__ import annotations

from collections.abc import Sequence

_NAMED_HOSTS = 5


def where_it_may_be(absent_hosts: Sequence[str]) -> str:
    """Returns advice about a blob that no connected machine has. `absent_hosts` are those that may still have it."""
    if not absent_hosts:
        return "the data is lost: send or compute it again, or restore a snapshot that was saved with --blobs"
    names = ", ".join(absent_hosts[:_NAMED_HOSTS]) + (", …" if len(absent_hosts) > _NAMED_HOSTS else "")
    return f"the data may be on a host that is not connected ({names}); if one is gone for good, use `host remove`"
