"""How a client recognises a leader that is too old for a request, and what the user is told.

An old leader cannot say which capability it lacks, because that capability was added after its release. It only refuses
the field or the route as unknown. The client therefore parses the refusal, whose wording cannot change, since those
releases are published.
"""

from __future__ import annotations

import re

from depalma.errors import Rejected
from depalma.model.features import LEVEL_0_1, Capability, release_of_level

#: Patterns of the routes below /v1/ that later releases added, each with the capability that added it.
_ROUTES = {
    "hosts/[^/]+/lost": Capability.ATTEMPT_LEASES,
    "jobs/[^/]+/(signal|requeue)": Capability.SIGNALS,
    "jobs/[^/]+/end-workers": Capability.ORDERLY_WORKER_ENDS,
    "jobs/remove": Capability.JOB_REMOVAL,
    "ranking": Capability.RANKING,
}


def masters_lack(capability: int, what: str = "this") -> Rejected:
    """Returns the error that tells the user which release the masters need for `what`."""
    needed = f"{what} needs Depalma {release_of_level(capability)} or newer on all masters"
    advice = "upgrade the leader and the other masters that `depalmactl master ls` shows as older"
    return Rejected(f"{needed}; {advice}", code="old_masters")


def unknown_field(refusal: str) -> str:
    """Returns the name of the field that the leader has refused as unknown, or "" for any other refusal."""
    found = re.search(r"unknown field `(\w+)`", refusal)
    return found[1] if found else ""


def lacking_capability(refusal: str) -> int | None:
    """Returns the capability that an old leader lacks, judging by the unknown field or route in its refusal.

    Returns None if the refusal is not explained by the leader's age.
    """
    if unknown_field(refusal) == "path" and "data[" in refusal:
        return Capability.DATA_PATHS
    if unknown_field(refusal) == "pattern" and "data[" in refusal:
        return Capability.HUB_PARTS
    if unknown_field(refusal) == "has_build_settings":
        return Capability.BUILD_SETTINGS
    if unknown_field(refusal) == "task":
        return Capability.TASK_FILES if "after[" in refusal else Capability.TASK_COPIES
    if field := unknown_field(refusal):
        from depalma.model.jobs import OPTIONS  # Most subcommands start faster without msgspec.

        return next((one.since for one in OPTIONS.values() if one.field == field and one.since > LEVEL_0_1), None)
    for route, capability in _ROUTES.items():
        if re.match(f"(there is nothing at|POST given for) '/v1/{route}'", refusal):
            return capability
    return None
