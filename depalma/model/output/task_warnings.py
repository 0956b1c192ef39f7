"""Chooses which of the warnings of a job's many tasks are shown. [pure]

A warning that all tasks have, such as one about their image, must not crowd out that of a single task.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from msgspec import Struct

#: The view of a job has the warnings of so many tasks.
WARNED_TASKS = 5
#: The apostrophe of "the image's" begins no quotation.
_QUOTED = re.compile(r"""(?<!\w)(['"`]).*?\1(?!\w)""", re.ASCII)
_PLAIN_WORD = re.compile(r"[A-Za-z]+")


class WarnedTask(Struct, frozen=True, gc=False):
    """A task with its warnings."""

    task: int  #: its index
    warnings: tuple[str, ...]


@lru_cache(maxsize=64)
def warning_kind(text: str) -> str:
    """Returns a warning's plain words, which it shares with those that only name another task, file or amount."""
    words = (word.strip(",;:()") for word in _QUOTED.sub("", text).split(" "))
    return " ".join(word for word in words if _PLAIN_WORD.fullmatch(word))


def most_varied(tasks: Sequence[WarnedTask]) -> Sequence[WarnedTask]:
    """Returns `WARNED_TASKS` tasks in their order: the first with each kind of warning, then the second, and so on."""
    seen: Counter[str] = Counter()
    repeats = {}  # by position: how many earlier tasks have the rarest of its kinds
    for position, task in enumerate(tasks):
        if kinds := sorted({warning_kind(text) for text in task.warnings}):
            repeats[position] = min(seen[kind] for kind in kinds)
            seen.update(kinds)
    chosen = sorted(repeats, key=repeats.__getitem__)[:WARNED_TASKS]
    return [tasks[position] for position in sorted(chosen)]
