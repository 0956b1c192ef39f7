"""Tasks of any number of jobs side by side, and their order by a reported value. [pure]

docs/progress.md has the rules for users.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from depalma.model.output.progress import TaskProgress
from depalma.model.task_states import CUT_SHORT_STATES, UNDONE_STATES

#: Most rows of one answer.
MAX_RANKED_ROWS = 10_000
#: Clients wait so much longer for a ranking than for other answers. Asking again would only start the work anew.
RANKING_WAIT_S = 15.0
#: This name sorts by the index of a task instead of a reported value.
BY_INDEX = "index"

#: A task with a caveat of a higher tier comes later, whatever its value.
_TIERS = {"": 0, "unfinished": 0, "pruned": 1, "failed": 2, "nan": 3, "missing": 4}


class RankedTask(TaskProgress, frozen=True, kw_only=True):
    """One row of a ranking."""

    job: int
    name: str  #: of the job
    archived: bool
    parameters: dict[str, str]
    caveat: str  #: why the value that is sorted by is no result: see `caveat_of`


class RankedTasks(Struct, frozen=True):
    """A page of a ranking."""

    names: list[str]  #: what the tasks have reported
    total: int
    offset: int
    tasks: list[RankedTask]
    notes: list[str]


def caveat_of(state: str, values: Mapping[str, float | None], name: str) -> str:
    """Returns why the value that a task has reported as `name` is no final result; empty if it is one.

    The reasons are `missing`, `nan`, `failed`, `pruned` and `unfinished`.
    """
    if name == BY_INDEX:
        return ""
    if name not in values:
        return "missing"
    if values[name] is None:
        return "nan"
    if state == "succeeded":
        return ""
    if state in CUT_SHORT_STATES:
        return "pruned"
    return "failed" if state in UNDONE_STATES else "unfinished"


def standing(
    index: int, state: str, values: Mapping[str, float | None], name: str, *, descending: bool
) -> tuple[int, float]:
    """Returns the sort key of a task in a ranking by the reported value `name`; the best task has the lowest.

    In either direction, pruned and failed tasks, NaN and missing values come last.
    """
    value = index if name == BY_INDEX else values.get(name) or 0.0
    return _TIERS[caveat_of(state, values, name)], -value if descending else value
