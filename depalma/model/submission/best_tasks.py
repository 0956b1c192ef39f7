"""`JOB.best:loss`, which names the task of a job that has the best reported value (docs/pruning.md). [pure]"""

from __future__ import annotations

import re
from collections.abc import Collection

_LISTED_NAMES = 30


def split_best(text: str) -> tuple[str, str | None]:
    """Returns the job and the order in `JOB.best:-acc`. The order is empty for `JOB.best`, and None for other texts."""
    match = re.fullmatch(r"(.+?)\.best(?::(.+))?", text)
    return (match[1], match[2] or "") if match else (text, None)


def best_text(order: str) -> str:
    """Returns what stands after `JOB.` for the first task in this order."""
    return f"best:{order}" if order else "best"


def no_best(job: int, order: str, names: Collection[str]) -> str:
    """Returns why a job has no best task, with the `names` that its tasks have reported."""
    return f"no task of job {job} has succeeded with a number for {order.removeprefix('-')}; {reported(names)}"


def reported(names: Collection[str]) -> str:
    """Returns the end of a message that lists the names of reported values."""
    more = f" and {len(names) - _LISTED_NAMES:,} more" if len(names) > _LISTED_NAMES else ""
    return f"reported: {', '.join(list(names)[:_LISTED_NAMES]) or 'nothing'}{more}"
