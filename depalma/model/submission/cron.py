"""Schedules in cron notation: `MINUTE HOUR DAY MONTH WEEKDAY`. [pure]

Day and weekday are alternatives when both are given, as in every cron. When the clocks change, intervals follow the
clock as it reads, also through an hour that comes twice. Fixed times come once: the first time, or at the jump that
leaves them out.

Only a leader computes ticks, and the log holds them. But the state calls `parse`: what that accepts and how it refuses
must be the same in every release. Further notations go into `portable`.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from datetime import datetime, timedelta, tzinfo

from msgspec import Struct

from depalma.model.text.characters import ascii_int, ascii_lower, is_ascii_digits

_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_SHORT = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
#: Name, least, most, words of each field.
_FIELDS: tuple[tuple[str, int, int, tuple[str, ...]], ...] = (
    ("minute", 0, 59, ()),
    ("hour", 0, 23, ()),
    ("day", 1, 31, ()),
    ("month", 1, 12, ("", *_MONTHS)),
    ("weekday", 0, 7, _DAYS),
)
_PART = re.compile(r"(\*|\w+(?:-\w+)?)(?:/(\d{1,2}))?", re.ASCII)
#: Long enough for the 29th of February, also around a year like 2100.
_SEARCH_DAYS = 366 * 9


class BadCron(ValueError):
    """An invalid schedule; names the field and what is allowed."""


class Cron(Struct, frozen=True):
    """A parsed schedule."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]  #: 0 = Sunday
    either: bool  #: day or weekday, not both
    text: str = ""  #: as it was given
    is_interval: bool = False  #: every so many minutes or hours, not at fixed times

    def next_after(self, after: float, zone: tzinfo) -> float:
        """Returns the first time later than `after`, in seconds since the epoch. Errors: BadCron if there is none."""
        start = datetime.fromtimestamp(after, zone)
        day = start.replace(hour=0, minute=0, second=0, microsecond=0, tzinfo=None, fold=0)
        for _ in range(_SEARCH_DAYS):
            if self._has(day):
                later = (at for at in self._ticks(day, zone) if at > after)
                # The ticks come in wall-clock order, which on a day of a clock change is not their order in time.
                steady = zone.utcoffset(day) == zone.utcoffset(day.replace(hour=23, minute=59, fold=1))
                found = next(later, None) if steady else min(later, default=None)
                if found is not None:
                    return found
            day += timedelta(days=1)
        raise BadCron(f"cron: {self.text[:80]!r} given; allowed: a day that some time comes")

    def _ticks(self, day: datetime, zone: tzinfo) -> Iterator[float]:
        """Yields the times at which the schedule fires on a day, in seconds since the epoch.

        A wall-clock time that occurs twice fires twice for an interval, and once for a fixed time. One that a clock
        change skips is dropped for an interval, and fires at the moment of the change for a fixed time.
        """
        for hour in self.hours:
            for minute in self.minutes:
                local = day.replace(hour=hour, minute=minute, tzinfo=zone)
                first, second = local.timestamp(), local.replace(fold=1).timestamp()
                if first <= second:
                    yield from (first, second) if self.is_interval else (first,)
                elif not self.is_interval:  # a clock change skips this time
                    yield _jump_between(second, first, zone)

    def _has(self, day: datetime) -> bool:
        """Returns whether the schedule's month, day and weekday fields match a date."""
        if day.month not in self.months:
            return False
        in_days, in_week = day.day in self.days, (day.weekday() + 1) % 7 in self.weekdays
        return in_days or in_week if self.either else in_days and in_week


def _jump_between(earlier: float, later: float, zone: tzinfo) -> float:
    """Returns the second between two times at which the zone's UTC offset changes, by binary search."""
    offset = datetime.fromtimestamp(later, zone).utcoffset()
    seconds = range(int(earlier), int(later) + 1)
    return earlier + bisect_left(seconds, True, key=lambda at: datetime.fromtimestamp(at, zone).utcoffset() == offset)


def portable(text: str) -> str:
    """Rewrites a range that ends on Sunday, such as `fri-sun`, to end with day 7, which `parse` accepts.

    The state machine calls `parse`, so that function cannot learn notations which other releases refuse.
    """
    return re.sub(r"(?i)\b([1-6]|mon|tue|wed|thu|fri|sat)-(?:sun|0)\b(?=\S{0,200}\s*$)", r"\1-7", text)


def parse(text: str) -> Cron:
    """Returns the parsed schedule. Errors: BadCron."""
    words = _SHORT.get(ascii_lower(text.strip()), text).split()
    if len(words) != 5:
        allowed = "five fields (minute hour day month weekday), or " + ", ".join(_SHORT)
        raise BadCron(f"cron: {text[:80]!a} given; allowed: {allowed}")
    minutes, hours, days, months, weekdays = (_field(word, *field) for word, field in zip(words, _FIELDS, strict=True))
    either = not words[2].startswith("*") and not words[4].startswith("*")
    return Cron(
        tuple(sorted(minutes)),
        tuple(sorted(hours)),
        frozenset(days),
        frozenset(months),
        frozenset(day % 7 for day in weekdays),
        either,
        text,
        is_interval="*" in words[0] + words[1] or "/" in words[0] or len(hours) == 24,
    )


def _field(text: str, name: str, least: int, most: int, words: tuple[str, ...]) -> set[int]:
    """Returns the numbers that one field of a schedule selects, such as `1-5`, `*/10` or `mon,wed`. Errors: BadCron."""
    found: set[int] = set()
    for part in text.split(","):
        match = _PART.fullmatch(part)
        low = high = -1
        if match and match[1] == "*":
            low, high = least, most
        elif match:
            first, _, last = match[1].partition("-")
            low = _number(first, words)
            if last:
                high = _number(last, words)
            elif match[2]:
                high = most
            else:
                high = low
        step = ascii_int(match[2]) if match and match[2] else 1
        if not least <= low <= high <= most or step < 1:
            example = f" (or like {words[1]})" if words else ""
            raise BadCron(
                f"cron: {name}: {part[:40]!a} given; allowed: {least} to {most}{example}, *, A-B, */N, or several"
            )
        found.update(range(low, high + 1, step))
    return found


def _number(text: str, words: tuple[str, ...]) -> int:
    """Returns the value of a number, or of a name such as `mon`; -1, which no field allows, for any other text."""
    if is_ascii_digits(text):
        return ascii_int(text)
    return words.index(ascii_lower(text)) if text and ascii_lower(text) in words else -1
