"""The parser of lists of ids (docs/values.md). [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import groupby

MAX_RANGE = 100_000
#: An en dash is accepted too, because word processors turn hyphens into dashes.
_RANGE = r"([0-9]{1,18})(?:[-–]|\.\.)([0-9]{1,18})"


def split_ids(text: str) -> list[str]:
    """Returns the entries of a list of ids as they are written."""
    return re.findall(r"[^\s,;\ufeff]+", text)


def parse_ids(text: str) -> list[str]:
    """Returns the entries of a list such as `3,4 7-9 last`, with ranges written out.

    What else an entry may be (`last`, `42.7`, `42:fail`) is for the caller to check. Errors: ValueError.
    """
    found: list[str] = []
    for entry in split_ids(text):
        match = re.fullmatch(_RANGE, entry)
        if not match:
            found.append(entry)
            continue
        first, last = int(match[1]), int(match[2])
        if not first <= last < first + MAX_RANGE - len(found):
            raise ValueError(f"{text!r}: a range rises, by at most {MAX_RANGE:,} jobs")
        found += map(str, range(first, last + 1))
    if not found:
        raise ValueError(f"{text!r} names no job")
    return found


def ids_text(ids: Iterable[int]) -> str:
    """Formats ascending ids with ranges for consecutive ones, as `parse_ids` reads them: `3 7-9`."""
    runs = ([job for _, job in run] for _, run in groupby(enumerate(ids), lambda pair: pair[1] - pair[0]))
    return " ".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)
