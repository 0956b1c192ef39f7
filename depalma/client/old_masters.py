"""How a client recognises a leader that is too old for a request, and what the user is told.

A leader cannot name a capability that came after it. It refuses the field or the route as unknown, in words that are
fixed because they have been released.
"""

from __future__ import annotations

import re

from depalma.errors import Rejected
from depalma.model.features import LEVEL_0_1, Capability, release_of_level

#: The routes that later releases have brought, below /v1/.
_ROUTES = {
    "hosts/[^/]+/lost": Capability.ATTEMPT_LEASES,
    "jobs/[^/]+/(signal|requeue)": Capability.SIGNALS,
    "jobs/remove": Capability.JOB_REMOVAL,
    "ranking": Capability.RANKING,
}


def masters_lack(capability: int, what: str = "this") -> Rejected:
    """Returns the error for something that needs newer masters."""
    needed = f"{what} needs Depalma {release_of_level(capability)} or newer on all masters"
    advice = "upgrade the leader and the other masters that `depalmactl master ls` shows as older"
    return Rejected(f"{needed}; {advice}", code="old_masters")


def unknown_field(refusal: str) -> str:
    """Returns the field of a request that the leader has refused as unknown, or an empty text."""
    found = re.search(r"unknown field `(\w+)`", refusal)
    return found[1] if found else ""


def lacking_capability(refusal: str) -> int | None:
    """Returns the capability that brought the option of a job, or the route, which the leader does not know."""
    if unknown_field(refusal) == "path" and "data[" in refusal:
        return Capability.DATA_PATHS
    if unknown_field(refusal) == "pattern" and "data[" in refusal:
        return Capability.HUB_PARTS
    if unknown_field(refusal) == "has_build_settings":
        return Capability.BUILD_SETTINGS
    if unknown_field(refusal) == "task":
        return Capability.TASK_FILES if "after[" in refusal else Capability.TASK_COPIES
    if field := unknown_field(refusal):
        from depalma.model.jobs import OPTIONS  # Most commands start faster without msgspec.

        return next((one.since for one in OPTIONS.values() if one.field == field and one.since > LEVEL_0_1), None)
    for route, capability in _ROUTES.items():
        if re.match(f"(there is nothing at|POST given for) '/v1/{route}'", refusal):
            return capability
    return None
