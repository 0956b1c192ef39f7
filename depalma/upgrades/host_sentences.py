"""Reads the facts about a host that releases before 0.7 have kept only in sentences. [pure]"""

from __future__ import annotations

import re

from msgspec.structs import replace

from depalma.model import HostFacts
from depalma.model.machines.hosts import HostProblem, Isolation
from depalma.model.text.characters import ascii_int

_UNHEALTHY = re.compile(r"unhealthy \(([a-z]{1,20})\): (.*)", re.DOTALL)
_QUARANTINE = re.compile(r".* tried again after ([0-9]{1,9}) s")
_NEXT_PART = re.compile(r", (?=[a-z ]+: )")


def with_isolation(facts: HostFacts) -> HostFacts:
    """Fills in what `limits` says, such as `memory: cgroup v2, people: namespaces, keys: token ca.key`."""
    if facts.limit_methods or not facts.limits:
        return facts
    parts = dict(part.partition(": ")[::2] for part in _NEXT_PART.split(facts.limits))
    keys = tuple(key for key in parts.pop("keys", "").split(" ") if key)
    is_root = parts.pop("account", "") == "root"
    isolation = Isolation(parts.pop("people", ""), is_root, keys, parts.pop("without accounts", ""))
    return replace(facts, isolation=isolation, limit_methods=parts)


def problem_in(reason: str) -> HostProblem | None:
    """Returns the problem that the reason of a suspect host names; None if the host went silent."""
    unhealthy = _UNHEALTHY.fullmatch(reason)
    if unhealthy is None:
        return None
    quarantine = _QUARANTINE.fullmatch(unhealthy[2]) if unhealthy[1] == "tasks" else None
    return HostProblem(unhealthy[1], unhealthy[2], ascii_int(quarantine[1]) if quarantine else 0)
