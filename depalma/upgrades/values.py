"""Upgrades what a log command or a snapshot of a release before 0.7 carries. [pure]"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from msgspec import Struct
from msgspec.structs import replace

from depalma.model import HostFacts, JobSpec, Report
from depalma.upgrades.agent_reports import upgraded_facts, upgraded_report
from depalma.upgrades.specs import upgraded_spec

T = TypeVar("T")

_UPGRADES: dict[type, Callable[[Any], Any]] = {
    JobSpec: upgraded_spec,
    HostFacts: upgraded_facts,
    Report: upgraded_report,
}


def upgraded(value: T) -> T:
    """Returns a value in today's form. Of any other struct, the fields that hold such values are upgraded."""
    if not isinstance(value, Struct) or type(value) in _UPGRADES:
        return cast(T, _upgraded_field(value))
    changes = {}
    for name in value.__struct_fields__:
        old = getattr(value, name)
        if (new := _upgraded_field(old)) is not old:
            changes[name] = new
    return replace(value, **changes) if changes else value


def _upgraded_field(value: object) -> object:
    """Upgrades one value that has an old form, or a tuple of them. Anything else is returned as it is."""
    if type(value) is tuple and value and (upgrade := _UPGRADES.get(type(value[0]))):
        return tuple(map(upgrade, value))
    upgrade = _UPGRADES.get(type(value))
    return upgrade(value) if upgrade else value
