"""Chooses which of the warnings of a job's many tasks are shown. [pure]

A warning that all tasks have, such as one about their image, must not crowd out that of a single task.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

#: The view of a job has the warnings of so many tasks.
WARNED_TASKS = 5


class WarnedTask(NamedTuple):
    """A task with its warnings."""

    task: int
    warnings: tuple[str, ...]


@lru_cache(maxsize=64)
def warning_kind(text: str) -> str:
    """Returns what a warning has in common with those that only name another task, attempt or amount."""
    return re.sub(r"\d+", "", text)


def most_varied(tasks: Sequence[WarnedTask]) -> Sequence[WarnedTask]:
    """Returns `WARNED_TASKS` tasks in their order: those that first have some kind of warning, and then the first."""
    seen: set[str] = set()
    telling, repeating = [], []
    for position, task in enumerate(tasks):
        kinds = set(map(warning_kind, task.warnings))
        if kinds <= seen:
            repeating.append(position)
        else:
            telling.append(position)
            seen |= kinds
    return [tasks[position] for position in sorted([*telling, *repeating][:WARNED_TASKS])]
