"""Values as users read them: times, durations, sizes, and text that cannot disturb a terminal.

Numbers and texts are shortened so that those which differ still look different. The page's `figures` does the same.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING

from depalma.model.text.amounts import size_text

if TYPE_CHECKING:
    from depalma.client.routes.json_types import OutageJson

_CONTROL = r"[\x00-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069]"

_DIGITS = 5
#: More digits show the binary fraction instead of what was reported.
_MOST_DIGITS = 15
#: So much of a shared beginning stays before the first difference.
_CONTEXT = 3


def clean(text: str) -> str:
    """Returns the text with control characters escaped, so that other users' jobs cannot control the terminal."""
    return text if text.isprintable() else re.sub(_CONTROL, _written_out, text)


def _written_out(match: re.Match[str]) -> str:
    character = match.group()
    return {"\n": "\\n", "\t": "\\t", "\r": "\\r"}.get(character, f"\\x{ord(character):02x}")


def duration(seconds: float | None) -> str:
    """Returns `0.4s`, `12s`, `3m20s`, `2h05m`, `4d03h`; `-` for None."""
    if seconds is None:
        return "-"
    seconds = max(0.0, seconds)
    if seconds < 9.95:
        return f"{seconds:.1f}s"
    whole = int(seconds + 0.5)
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02d}s"
    if whole < 86400:
        return f"{whole // 3600}h{whole % 3600 // 60:02d}m"
    return f"{whole // 86400}d{whole % 86400 // 3600:02d}h"


def ago(at: float | None, *, now: float | None = None) -> str:
    """Returns how long ago a time (seconds since the epoch) was, such as `3m20s ago`; `-` for None."""
    if at is None:
        return "-"
    return f"{duration((time.time() if now is None else now) - at)} ago"


def moment(at: float | None) -> str:
    """Returns the local date and time of a time in seconds since the epoch; `-` for None."""
    return "-" if at is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at))


def outage_text(outage: OutageJson, task: str) -> str:
    """Returns `h2 silent for 3m05s; this task moves at 14:32:10`."""
    now = time.time()
    moves = moment(outage["moves_at"]).removeprefix(time.strftime("%Y-%m-%d ", time.localtime(now)))
    verb = "moves" if outage["runs_again"] else "ends"
    text = f"{outage['host']} silent for {duration(now - outage['silent_since'])}; {task} {verb} at {moves}"
    return f"{text}; {outage['advice']}" if outage["advice"] else text


def size(size_bytes: float | None) -> str:
    """Returns `512 B`, `1.5 GiB`; `-` for None."""
    return "-" if size_bytes is None else size_text(size_bytes, short=True)


def count(number: int, noun: str) -> str:
    """Returns `1 task`, `2 tasks`, `0 processes`."""
    plural = f"{noun}es" if noun.endswith("s") else f"{noun}s"
    return f"{number:,} {noun if number == 1 else plural}"


def slots(running: int, available: int) -> str:
    """Returns used and available slots as `2/4`. Tasks that were sent ahead and wait on the host follow: `4/4 +9`."""
    ahead = running - available
    return f"{available}/{available} +{ahead}" if ahead > 0 else f"{running}/{available}"


def listed(names: Iterable[object], *, limit: int = 0) -> str:
    """Returns the names with commas between; with a limit, the first ones and how many more there are."""
    texts = [str(name) for name in names]
    if limit and len(texts) > limit:
        return f"{', '.join(texts[:limit])} and {len(texts) - limit} more"
    return ", ".join(texts)


def figures(values: Iterable[float | None]) -> dict[float | None, str]:
    """Returns a text for each reported number, with five digits, or as many as tell it from the others.

    No fraction looks like a whole number. None stands for NaN and infinity, which JSON does not have.
    """
    rising = sorted({value for value in values if value is not None})
    texts: dict[float | None, str] = {None: "nan"}
    for place, value in enumerate(rising):
        texts[value] = _figure(value, {*rising[max(0, place - 1) : place + 2], round(value)} - {value})
    return texts


def _figure(value: float, others: set[float]) -> str:
    if value == int(value) and abs(value) < 1e12:
        return f"{value:.0f}"
    for digits in range(_DIGITS, _MOST_DIGITS + 1):
        if all(f"{other:.{digits}g}" != f"{value:.{digits}g}" for other in others):
            return f"{value:.{digits}g}"
    return repr(value)


def cut_apart(texts: Sequence[str], cut: Callable[[str], str]) -> list[str]:
    """Returns each text as `cut` shortens it. Texts that would then look alike lose their shared beginning instead."""
    alike: dict[str, list[str]] = {}
    for text in dict.fromkeys(texts):
        alike.setdefault(cut(text), []).append(text)
    shown: dict[str, str] = {}
    for short, group in alike.items():
        start = len(list(takewhile(lambda ones: len(set(ones)) == 1, zip(*group, strict=False)))) - _CONTEXT
        if len(group) > 1 and start > 1:
            shown.update(zip(group, cut_apart([f"…{text[start:]}" for text in group], cut), strict=True))
        else:
            shown.update(dict.fromkeys(group, short))
    return [shown[text] for text in texts]
