"""The parsers of durations and sizes, wherever users write them (docs/values.md). [pure]"""

from __future__ import annotations

import re
from typing import NamedTuple

MAX_DURATION_S = 1_000_000_000  #: what the cluster takes as well: 31 years
_LONGEST_TEXT = 100
_NUMBER = r"(?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)"
_UNITS_S = {
    word: seconds
    for seconds, words in (
        (31_536_000.0, "y year years"),
        (604_800.0, "w week weeks"),
        (86_400.0, "d day days"),
        (3600.0, "h hr hrs hour hours"),
        (60.0, "m min mins minute minutes"),
        (1.0, "s sec secs second seconds"),
        (0.001, "ms"),
    )
    for word in words.split()
}
#: What users may mean by a number without a unit after years, weeks, days or hours.
_NEXT_UNIT = {31_536_000.0: "d", 604_800.0: "d", 86_400.0: "h", 3600.0: "m"}


class Ambiguous(ValueError):
    """A text can be read in two ways. The message offers an unambiguous spelling of each."""

    def __init__(self, text: str, one: str, other: str) -> None:
        super().__init__(f"{text!r} is ambiguous: write {one} or {other}")


def parse_size(text: str) -> int:
    """Returns bytes; units are powers of 1024. Errors: ValueError."""
    match = re.fullmatch(rf"({_NUMBER})\s*(?:([kmgtp])i?)?(?:b|bytes?)?", text.strip().lower())
    if not match or len(text) > _LONGEST_TEXT:
        raise _refusal(text, "a size (such as 500M or 1.5G)")
    number, prefix = match.groups()
    factor = 1024 << 10 * "kmgtp".index(prefix) if prefix else 1
    # In `1.500`, the point may separate thousands.
    if factor == 1 and re.fullmatch(r"[1-9][0-9]{0,2}\.[0-9]{3}", number):
        raise Ambiguous(text, number.replace(".", ""), f"{float(number):g} with a unit")
    return int(float(number) * factor)


def parse_memory(text: str) -> int:
    """Returns the bytes of a size of memory. Errors: ValueError.

    No program runs in less than a mebibyte, so a smaller number without a unit was not meant as bytes.
    """
    size_bytes, number = parse_size(text), text.strip()
    if number[-1].isdigit() and float(number) and size_bytes < 1 << 20:
        raise Ambiguous(number, f"{number}M", f"{number}G")
    return size_bytes


class SizeRange(NamedTuple):
    """A size, or a range of sizes."""

    least_bytes: int
    most_bytes: int = 0  #: 0 = it is a single size


def parse_size_range(text: str) -> SizeRange:
    """Reads memory, as `4G` or `4G..32G`. Errors: ValueError."""
    low, is_range, high = text.partition("..")
    if not is_range or len(text) > _LONGEST_TEXT:
        return SizeRange(parse_memory(text))
    if not low.strip() or not high.strip() or high.startswith("."):
        raise ValueError(f"{text!r} is not a range of sizes (such as 4G..32G)")
    if low.strip()[-1].isdigit() and not high.strip()[-1].isdigit():
        raise ValueError(f"{text!r} needs a unit at both ends (such as 4G..32G)")
    found = SizeRange(parse_memory(low), parse_memory(high))
    if not 0 < found.least_bytes <= found.most_bytes:
        raise ValueError(f"{text!r} must go from a size above 0 to a larger one (such as 4G..32G)")
    return found


def parse_duration(text: str, *, unit_s: float = 1.0) -> float:
    """Returns seconds; a bare number counts `unit_s`. Errors: ValueError."""
    seconds = _seconds(text.strip(), unit_s) if len(text) <= _LONGEST_TEXT else None
    if seconds is None:
        raise _refusal(text, "a duration (such as 90, 15m, 1h30m or 01:30:00)")
    if seconds > MAX_DURATION_S:
        raise ValueError(f"{text!r} is longer than {MAX_DURATION_S} s")
    return seconds


def _seconds(text: str, unit_s: float) -> float | None:
    """Returns the seconds of a duration in any of its notations; None if the text is none. Errors: Ambiguous."""
    if re.fullmatch(_NUMBER, text):
        return float(text) * unit_s
    if ":" in text or "-" in text:
        return _clock_seconds(text)
    # A capital M may mean minutes or months.
    if text.endswith("M") and text[:-1].isdecimal():
        raise Ambiguous(text, f"{text[:-1]}min", f"{int(text[:-1]) * 30}d")
    return _unit_seconds(text)


def _clock_seconds(text: str) -> float | None:
    """Returns the seconds of a duration in one of Slurm's forms (M:S, H:M:S, D-H, D-H:M, D-H:M:S), or else None."""
    match = re.fullmatch(r"(?:([0-9]+)-)?([0-9]+(?::[0-9]+){0,2})", text)
    if not match:
        return None
    parts = [int(part) for part in match[2].split(":")]
    hours, minutes, seconds = [*parts, 0, 0][:3] if match[1] else [0, *parts][-3:]
    return float(((int(match[1] or 0) * 24 + hours) * 60 + minutes) * 60 + seconds)


def _unit_seconds(text: str) -> float | None:
    """Returns the seconds of numbers with descending units, such as `1h30m` or `2 days, 3 hours`, or else None.

    A last number without a unit is seconds after minutes. After larger units, as in `1h30`, it raises Ambiguous.
    """
    rest, total_s, last_unit_s = text.lower(), 0.0, float("inf")
    while match := re.match(rf"({_NUMBER})\s*([a-z]+)(?:,?\s+(?:and\s+)?)?", rest):
        unit_s = _UNITS_S.get(match[2], last_unit_s)
        if unit_s >= last_unit_s:
            return None
        rest, total_s, last_unit_s = rest[match.end() :], total_s + float(match[1]) * unit_s, unit_s
    if not rest:
        return total_s if text else None
    if not re.fullmatch(_NUMBER, rest):
        return None
    if last_unit_s in _NEXT_UNIT and float(rest):
        raise Ambiguous(text, text + _NEXT_UNIT[last_unit_s], text + "s")
    return total_s + float(rest) if last_unit_s >= 60 else None


def _refusal(text: str, what: str) -> ValueError:
    """Returns the error for a text that is not `what`, with a hint if the text has a comma within its number."""
    text = text if len(text) <= _LONGEST_TEXT else f"{text[:_LONGEST_TEXT]}…"
    comma = re.fullmatch(r"[0-9]+,([0-9]+)\s*[A-Za-z]*", text)
    if comma and len(comma[1]) == 3:
        return Ambiguous(text, text.replace(",", ""), text.replace(",", "."))
    return ValueError(f"{text!r} is not {what}" + (f": write {text.replace(',', '.')}" if comma else ""))
