"""Owner policy: when the owner of a machine lets tasks run there, and how tasks are evicted for the owner. [pure]"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec
from msgspec import Struct

from depalma.model.text.characters import ascii_int, ascii_lower

#: Steps against tasks when the owner returns, in this order; each a field `NAME_s` of the policy.
STEPS = {"lower": "lowered", "suspend": "suspended", "warn": "warned", "requeue": "requeued"}
DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")

_DAY_MINUTES = 24 * 60
_WEEK_MINUTES = 7 * _DAY_MINUTES
_MAX_S = 30 * 86_400.0
_MAX_HOURS = 500
_TIMES = re.compile(r"([0-9]{2}):([0-9]{2})-([0-9]{2}):([0-9]{2})")
_HOURS_RULE = "days and times like 'mon-fri 18:00-08:00, sat-sun', or empty for always"


class OwnerPolicy(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """When a host may run tasks, and what happens to them when it may not any more.

    All of the first four conditions must hold. The steps are counted from the owner's return; None = it is not taken.
    """

    idle_s: float = 0.0  #: the time without input or login that tasks wait for, up to 30 days; 0 = not checked
    #: the most that other programs may use of all CPUs together, averaged over 5 s; 0 = not checked. Their use must
    #: fall to 80 % of this for 30 s before tasks run again
    cpu_percent: float = 0.0
    gpu_percent: float = 0.0  #: the same for the busiest NVIDIA GPU
    #: when tasks may run, in the machine's local time: days, times or both, as in `mon-fri 18:00-08:00, sat-sun`. A
    #: range that ends before it begins ends on the next day. Empty = always
    hours: str = ""
    lower_s: float | None = 0.0  #: tasks get the lowest CPU and disk priority
    suspend_s: float | None = 5.0  #: tasks are suspended
    warn_s: float | None = 300.0  #: restartable tasks resume and get SIGTERM, to save their work; needs `requeue_s`
    requeue_s: float | None = 330.0  #: what is left of them is killed and runs elsewhere
    requeue_all: bool = False  #: the last two steps also apply to tasks that are not restartable, which end as `lost`

    @property
    def watches(self) -> bool:
        """Whether the policy has any condition, so that the agent must monitor the machine."""
        return bool(self.idle_s or self.cpu_percent or self.gpu_percent or self.hours)


class HostPause(Struct, frozen=True):
    """A pause: its start, its end (None = until `unpause`), and its user; seconds since the epoch."""

    at: float
    until: float | None = None
    by: str = ""

    def is_over(self, wall: float) -> bool:
        """Returns whether the pause has expired at the wall-clock time `wall`."""
        return self.until is not None and wall >= self.until

    @property
    def words(self) -> str:
        """The pause as a phrase for messages: `paused`, or `paused by NAME`."""
        return f"paused{' by ' + self.by if self.by else ''}"


class BadOwnerPolicy(ValueError):
    """An invalid field."""

    def __init__(self, field: str, given: object, allowed: str) -> None:
        super().__init__(f"{field}: {given!a} given; allowed: {allowed}")
        self.field = field
        self.given = given
        self.allowed = allowed


def changed(policy: OwnerPolicy, changes: Mapping[str, object]) -> OwnerPolicy:
    """Returns the policy with other values of some fields. Errors: BadOwnerPolicy."""
    for field, value in changes.items():
        _check_type(field, value)
    made = msgspec.structs.replace(policy, **{field: _plain(value) for field, value in changes.items()})
    check(made)
    return made


def _plain(value: object) -> object:
    """Converts an integer to a float, which is the type of the policy's numbers. Booleans stay as they are."""
    return float(value) if isinstance(value, int) and not isinstance(value, bool) else value


def _check_type(field: str, value: object) -> None:
    """Raises BadOwnerPolicy unless the policy has this field, and the value has the field's type."""
    if field not in OwnerPolicy.__struct_fields__:
        raise BadOwnerPolicy("owner", field, ", ".join(OwnerPolicy.__struct_fields__))
    number = isinstance(value, int | float) and not isinstance(value, bool)
    if field == "hours":
        fits, allowed = isinstance(value, str), _HOURS_RULE
    elif field == "requeue_all":
        fits, allowed = isinstance(value, bool), "true or false"
    elif field.removesuffix("_s") in STEPS:
        fits, allowed = number or value is None, "seconds, or null: the step is not taken"
    else:
        fits, allowed = number, "a number"
    if not fits:
        raise BadOwnerPolicy(f"owner.{field}", value, allowed)


def check(policy: OwnerPolicy) -> None:
    """Validates an owner's policy: the ranges, the hours, and that the steps of eviction come in order.

    Errors: BadOwnerPolicy, about the first field that is wrong.
    """
    _check_range("idle_s", policy.idle_s, _MAX_S)
    _check_range("cpu_percent", policy.cpu_percent, 100)
    _check_range("gpu_percent", policy.gpu_percent, 100)
    windows(policy.hours)
    before, latest_s = "", 0.0
    for step in STEPS:
        value = getattr(policy, f"{step}_s")
        if value is None:
            continue
        _check_range(f"{step}_s", value, _MAX_S)
        if value < latest_s:
            raise BadOwnerPolicy(f"owner.{step}_s", value, f"{before} ({latest_s:g}) or more: the steps have an order")
        before, latest_s = f"{step}_s", value
    if policy.warn_s is not None and policy.requeue_s is None:
        raise BadOwnerPolicy("owner.warn_s", policy.warn_s, "null while requeue_s is: the warning is of that")


def _check_range(field: str, value: float, high: float) -> None:
    if not 0 <= value <= high:
        raise BadOwnerPolicy(f"owner.{field}", value, f"0 to {high:g}")


# ---------------------------------------------------------------- hours


def windows(hours: str) -> list[tuple[int, int]]:
    """Returns (begin, length) of each window of a week, in minutes from Monday 0:00. Errors: BadOwnerPolicy."""
    if not hours.strip():
        return []
    if len(hours) > _MAX_HOURS or not hours.isascii():
        raise BadOwnerPolicy("owner.hours", hours[:40], f"at most {_MAX_HOURS} characters, {_HOURS_RULE}")
    found = []
    for part in ascii_lower(hours).split(","):
        words = part.split()
        days = _days(words[0]) if words else None
        times = words[1:] if days is not None else words
        if len(times) > 1 or (days is None and not times):
            raise BadOwnerPolicy("owner.hours", part.strip(), _HOURS_RULE)
        begin, length = _times(times[0], part) if times else (0, _DAY_MINUTES)
        found += [(day * _DAY_MINUTES + begin, length) for day in (range(7) if days is None else days)]
    return found


def _days(word: str) -> list[int] | None:
    """Returns the days of `mon` or `fri-mon`; None if it is no word for days."""
    first, dash, last = word.partition("-")
    if first not in DAYS or (dash and last not in DAYS):
        return None
    begin = DAYS.index(first)
    count = (DAYS.index(last) - begin) % 7 + 1 if dash else 1
    return [(begin + offset) % 7 for offset in range(count)]


def _times(word: str, part: str) -> tuple[int, int]:
    """Returns the start and the length of a window such as `18:00-08:00`, in minutes. It may run past midnight."""
    match = _TIMES.fullmatch(word)
    if match is None:
        raise BadOwnerPolicy("owner.hours", part.strip(), _HOURS_RULE)
    hour, minute, end_hour, end_minute = map(ascii_int, match.groups())
    begin, end = hour * 60 + minute, end_hour * 60 + end_minute
    if minute > 59 or end_minute > 59 or begin >= _DAY_MINUTES or end > _DAY_MINUTES or begin == end:
        raise BadOwnerPolicy("owner.hours", part.strip(), "times from 00:00 to 24:00, the two different")
    return begin, (end - begin) % _DAY_MINUTES or _DAY_MINUTES


def is_open(hours: str, weekday: int, minute: int) -> bool:
    """Returns whether an owner's `hours` allow work on a weekday (Monday is 0) at a minute of the local day.

    Wall-clock time counts when the clocks change: an hour that is skipped is no part of a window, and an hour that
    comes twice is in it twice. Errors: BadOwnerPolicy.
    """
    now = weekday * _DAY_MINUTES + minute
    found = windows(hours)
    return not found or any((now - begin) % _WEEK_MINUTES < length for begin, length in found)


def described(policy: OwnerPolicy) -> str:
    """Returns the policy in one line for humans."""
    rules = [
        f"no input for {_time(policy.idle_s)}" if policy.idle_s else "",
        f"others use at most {policy.cpu_percent:g} % of the processors" if policy.cpu_percent else "",
        f"and {policy.gpu_percent:g} % of a GPU" if policy.gpu_percent else "",
        f"in the hours {policy.hours}" if policy.hours else "",
    ]
    steps = [f"{step} after {_time(value)}" for step in STEPS if (value := getattr(policy, f"{step}_s")) is not None]
    all_too = " (also what is not restartable)" if policy.requeue_all else ""
    return f"works with {', '.join(filter(None, rules)) or 'no condition'}; makes way: {', '.join(steps)}{all_too}"


def _time(seconds: float) -> str:
    """Formats a duration in the largest of hours, minutes and seconds that divides it evenly."""
    for unit_s, unit in ((3600, "h"), (60, "min")):
        if seconds >= unit_s and seconds % unit_s == 0:
            return f"{seconds / unit_s:g} {unit}"
    return f"{seconds:g} s"
