"""The parser of points in time, wherever users write them (docs/values.md). [pure]

`zone` is that of times which name none; None is the machine's.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, date, datetime, time, timedelta, tzinfo

from depalma.model.text.quantities import Ambiguous, parse_duration

#: A start this far back still means now: a script has read the clock a moment ago, or cut off the seconds.
_JUST_PASSED_S = 300.0
_DAYS_FROM_TODAY = {"yesterday": -1, "today": 0, "tomorrow": 1}
_WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MONTHS = (
    "january", "february", "march", "april", "may", "june",
    "july", "august", "september", "october", "november", "december",
)  # fmt: skip
_EPOCH = r"@\d{1,11}(?:\.\d+)?|\d{10}(?:\.\d+)?"
_DAY_AND_CLOCK = (
    r"(?:(?P<day>.+?)(?:,? at |,? |(?<=\d)t))??"
    r"(?P<clock>\d{1,2}(?::\d\d){0,2} ?[ap]m|\d{1,2}:\d\d(?::\d\d(?:[.,]\d+)?)?|noon|midnight)"
    r" ?(?P<zone>z|utc|gmt|[+-]\d\d(?::?\d\d)?)?"
)


def parse_moment(text: str, now: float, zone: tzinfo | None = None) -> float:
    """Parses a future time into seconds since the epoch. `03:00` means the next such time.

    Errors: ValueError, also for a date that has passed, which is most often a slip in the year.
    """
    words = " ".join(text.split())
    if re.fullmatch(_EPOCH, words):
        return float(words.lstrip("@"))
    if ahead := re.fullmatch(r"(?:(?:now ?)?\+|in )(.*)", words, re.IGNORECASE):
        return now + parse_duration(ahead[1])
    if words.lower() == "tomorrow":
        raise Ambiguous(text, "'tomorrow 00:00'", "+24h")
    at = _calendar_time(words, now, zone, direction=1)
    if at is None:
        raise ValueError(f"{text!r} is not a time (such as 2026-11-27T03:00, 03:00, 'tomorrow 9:00' or +2h)")
    if at < now - _JUST_PASSED_S:
        today = datetime.fromtimestamp(now, zone)
        raise ValueError(f"{text!r} is in the past (it is {today:%Y-%m-%d %H:%M}); to start at once, write now")
    return at


def parse_past(text: str, now: float, zone: tzinfo | None = None) -> float:
    """Parses a past time into seconds since the epoch: `2d` ago, the last `03:00`, or a date. Errors: ValueError."""
    words = " ".join(text.split())
    if re.fullmatch(_EPOCH, words):
        return float(words.lstrip("@"))
    at = None if words.lower() == "tomorrow" else _calendar_time(words, now, zone, direction=-1)
    if at is not None:
        return at
    # What looks like a date and is none (20261301, 2026-11, 12-24) must not pass for seconds, or days and hours.
    if not (is_compact_date(words) or re.fullmatch(r"\d+-\d+", words)):
        try:
            return now - parse_duration(re.sub(r"(?i)^(?:now ?)?-| ago$", "", words))
        except Ambiguous:
            raise
        except ValueError:
            pass
    raise ValueError(f"{text!r} is not a time that was (such as 2d, 03:00, yesterday or 2026-11-27T03:00)")


def is_compact_date(text: str) -> bool:
    """Returns whether digits are meant as a date, like 20261201, and not as seconds."""
    return bool(re.fullmatch(r"20\d\d[01]\d[0-3]\d", text))


def _calendar_time(text: str, now: float, zone: tzinfo | None, direction: int) -> float | None:
    """Parses a day, a time of day or both into seconds since the epoch; returns None for other texts.

    A weekday or a bare time of day means the next one if `direction` is 1, and the last one if it is -1. Errors:
    Ambiguous.
    """
    words = text.lower()
    if words == "now":
        return now
    if words.isdecimal() and not is_compact_date(words):
        return None
    match = re.fullmatch(_DAY_AND_CLOCK, words)
    try:
        if match and match["zone"]:
            zone = UTC if match["zone"].isalpha() else time.fromisoformat("00:00" + match["zone"]).tzinfo
        days = _days(match["day"] if match else words, datetime.fromtimestamp(now, zone).date(), direction)
        if not days:
            other = datetime.fromisoformat(text)  # the rarer forms of ISO 8601
            return other.replace(tzinfo=other.tzinfo or zone).timestamp()
        found = [datetime.combine(day, _clock(match["clock"]) if match else time(), zone) for day in days]
        local = next((one for one in found if (one.timestamp() > now) == (direction > 0)), found[0])
        if match and local.timestamp() != local.replace(fold=1).timestamp():
            raise Ambiguous(text, *_at_change_of_clocks(local))
        return local.timestamp()
    except Ambiguous:
        raise
    except (ValueError, OverflowError):
        return None


def _at_change_of_clocks(local: datetime) -> tuple[str, str]:
    """Returns the two readings, with their UTC offsets, of a local time that a clock change repeats or skips."""
    readings = sorted(local.replace(fold=fold).timestamp() for fold in (0, 1))
    one, other = (datetime.fromtimestamp(at, UTC).astimezone(local.tzinfo).isoformat() for at in readings)
    return one, f"{other} (the clocks change then)"


def _clock(text: str) -> time:
    """Parses a time of day such as `15:30`, `3pm` or `noon`. Errors: ValueError."""
    text = {"noon": "12:00", "midnight": "0:00"}.get(text, text)
    hours, colon, rest = text.rstrip(" apm").partition(":")
    hour = int(hours)
    if text.endswith("m"):
        if not 1 <= hour <= 12:
            raise ValueError(text)
        hour = hour % 12 + 12 * text.endswith("pm")
    return time.fromisoformat(f"00{colon}{rest}").replace(hour=hour)


def _days(text: str | None, today: date, direction: int) -> list[date]:
    """Returns the days that the text may mean, the nearest first. Errors: ValueError."""
    week = [today + timedelta(days=direction * number) for number in range(8)]
    if text is None:
        return week[:2]
    if text in _DAYS_FROM_TODAY:
        return [today + timedelta(days=_DAYS_FROM_TODAY[text])]
    if weekday := _number_of(text, _WEEKDAYS):
        return [day for day in week if day.isoweekday() == weekday]
    found = _date(text)
    return [found] if found else []


def _date(text: str) -> date | None:
    """Parses a date in one of the usual notations; returns None for other texts.

    Errors: Ambiguous if day and month could be swapped, as in `3/4/2026`; ValueError if there is no such day.
    """
    if match := re.fullmatch(r"(\d{4})[-/.](\d\d?)[-/.](\d\d?)", text) or re.fullmatch(r"(\d{4})(\d\d)(\d\d)", text):
        return date(int(match[1]), int(match[2]), int(match[3]))
    if match := re.fullmatch(r"(\d\d?)\. ?(\d\d?)\. ?(\d{4})", text):
        return date(int(match[3]), int(match[2]), int(match[1]))
    if match := re.fullmatch(r"(\d\d?)[-/](\d\d?)[-/](\d{4})", text):
        year, (low, high) = int(match[3]), sorted((int(match[1]), int(match[2])))
        if low < high <= 12:
            raise Ambiguous(text, str(date(year, low, high)), str(date(year, high, low)))
        return date(year, low, high)
    if match := re.fullmatch(r"(\d\d?)\.?[ -]([a-z]+)[ -](\d{4})", text):
        return date(int(match[3]), _number_of(match[2], _MONTHS), int(match[1]))
    if match := re.fullmatch(r"([a-z]+) (\d\d?),? (\d{4})", text):
        return date(int(match[3]), _number_of(match[1], _MONTHS), int(match[2]))
    return None


def _number_of(word: str, names: Iterable[str]) -> int:
    """Returns the place, from 1, of the name that the word abbreviates; 0 if there is none."""
    return next((place for place, name in enumerate(names, 1) if len(word) >= 3 and name.startswith(word)), 0)
