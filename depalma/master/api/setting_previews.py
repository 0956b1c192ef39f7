"""What a change of settings will do, whether they are a host's, a user's or the queue's (see previews.py)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from depalma.master.api.previews import digest_of
from depalma.model.api.previews import Preview
from depalma.model.text.amounts import size_text

_UNITS_S = {"d": 86_400, "h": 3600, "m": 60}


def of_settings(
    subject: str,
    values: Mapping[str, tuple[object, object]],
    *identity: object,
    then: Sequence[str] = (),
    loses: Sequence[str] = (),
) -> Preview:
    """Returns a sentence for each setting whose present and new value differ.

    `then` says what follows from any change. The digest covers the values, so nobody overwrites unseen what another
    has just set.
    """
    changes = {name: pair for name, pair in values.items() if pair[0] != pair[1]}
    digest = digest_of(subject, identity, changes, loses)
    if not changes:
        return Preview(will_not=[f"These are the present settings of {subject}."], digest=digest)
    will = [
        f"For {subject}, “{name}” changes from {_text(name, old)} to {_text(name, new)}."
        for name, (old, new) in changes.items()
    ]
    return Preview(will=[*will, *then], loses=list(loses), digest=digest)


def time_text(seconds: float) -> str:
    """Returns a duration in the largest unit that gives it exactly, as users type it."""
    unit = next((unit for unit, length in _UNITS_S.items() if seconds and not seconds % length), "s")
    return f"{seconds / _UNITS_S.get(unit, 1):.12g}{unit}"


def _text(name: str, value: object) -> str:
    """Returns the value of a setting, whose name ends in its unit."""
    match value:
        case bool():
            return "yes" if value else "no"
        case int() | float() if name.endswith("_s"):
            return time_text(value)
        case int() | float():
            return size_text(value) if name.endswith("_bytes") else f"{value:.12g}"
        case dict():
            value = ", ".join(f"{key}={each}" for key, each in value.items())
        case tuple():
            value = ", ".join(value)
    return str(value or "none")
