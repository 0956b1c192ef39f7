"""Fetches a ranking of tasks, and makes the flat rows of it that Python and CSV share.

A ranking may be longer than one page, and running tasks keep reporting values while the pages are read. Paging through
the master's order by value would then skip or repeat tasks that move between pages. So only a ranking that fits one
page is taken as the master sorts it. A longer one is read by index, each page from where the last has ended, and sorted
here by the masters' own rule (`model/output/ranking.py`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.routes import job_reports
from depalma.errors import Rejected
from depalma.model.output.ranking import (
    BY_INDEX,
    MAX_RANKED_ROWS,
    RANKING_WAIT_S,
    RankedTask,
    RankedTasks,
    standing,
)
from depalma.model.text.id_lists import ids_text

Cell = str | int | float | None

#: A number as one writes a setting. `007`, `3.10`, `1e5678` and long strings of digits are rather names.
_NUMBER = re.compile(r"-?(0|[1-9][0-9]{0,14})(\.0|\.[0-9]*[1-9])?([eE][+-]?[0-9]{1,2})?")
_FIRST_COLUMNS = ("task", "job", "index", "name", "state", "caveat")
_LAST_COLUMNS = ("host", "run_s")
#: Masters and proxies refuse a request line of 8 KiB.
_MAX_IDS_CHARACTERS = 3_500
_FEW_ROWS = 200


def fetch_ranking(
    jobs: Iterable[int], sort: str, limit: int | None, *, with_all: bool = True, state: str | None = None
) -> ApiCall[RankedTasks]:
    """Returns the first `limit` tasks, or all; with a `state`, only those in it. Errors: Rejected."""
    ids = ids_text(sorted(set(jobs))).replace(" ", ",")
    if len(ids) > _MAX_IDS_CHARACTERS:
        advice = "give ranges, or rank whole jobs with: depalmactl jobs --sort NAME"
        raise Rejected(f"these are too many separate jobs for one comparison; {advice}", code="too_large")

    def page(rows: int, start: str | None = None) -> ApiCall[RankedTasks]:
        query = {"jobs": ids, "all": int(with_all), "sort": sort or None, "limit": rows, "from": start, "state": state}
        return decoded((yield from job_reports.ranking_page(query, extra_time_s=RANKING_WAIT_S)), RankedTasks)

    # Only this first answer looks at all tasks, and so has all names. Its rows are wasted unless they are all of them.
    first = yield from page(limit if limit and limit <= MAX_RANKED_ROWS else min(_FEW_ROWS, MAX_RANKED_ROWS))
    if len(first.tasks) in (first.total, limit):
        return first
    tasks: list[RankedTask] = []
    notes, start = first.notes, "0.0"
    while (some := (yield from page(MAX_RANKED_ROWS, start))).tasks:
        tasks += some.tasks
        notes, start = notes or some.notes, f"{tasks[-1].job}.{tasks[-1].index + 1}"
    if sort not in ("", BY_INDEX):
        name, descending = sort.removeprefix("-") or BY_INDEX, sort.startswith("-")
        tasks.sort(key=lambda task: standing(task.index, task.state, task.progress.values, name, descending=descending))
    return RankedTasks(first.names, len(tasks), 0, tasks[:limit], notes)


def flat_table(tasks: Sequence[RankedTask]) -> dict[str, list[Cell]]:
    """Returns the columns: what names a task, its parameters, its values, and where and how long it ran.

    A value or parameter whose name another column has gets the prefix `value.` or `parameter.`. A missing value is
    None, and a reported NaN is NaN.
    """
    taken = {*_FIRST_COLUMNS, *_LAST_COLUMNS}

    def heading(prefix: str, name: str) -> str:
        while name in taken:
            name = prefix + name
        taken.add(name)
        return name

    reported = dict.fromkeys(name for task in tasks for name in task.progress.values)
    values = {heading("value.", name): [_value(task, name) for task in tasks] for name in reported}
    table: dict[str, list[Cell]] = {name: [getattr(task, name) for task in tasks] for name in _FIRST_COLUMNS}
    for name in dict.fromkeys(name for task in tasks for name in task.parameters):
        table[heading("parameter.", name)] = _typed([task.parameters.get(name) for task in tasks])
    table |= values
    table["host"] = [task.host for task in tasks]
    table["run_s"] = [
        round(task.finished_at - task.started_at, 3) if task.started_at and task.finished_at else None for task in tasks
    ]
    return table


def _value(task: RankedTask, name: str) -> Cell:
    """Returns a reported value, or None if it was not reported. JSON has no NaN, so a reported NaN arrives as null."""
    values = task.progress.values
    return float("nan") if name in values and values[name] is None else values.get(name)


def _typed(texts: list[str | None]) -> list[Cell]:
    """Returns a column of parameters as numbers if all of them are, and otherwise unchanged."""
    if not all(text is None or _NUMBER.fullmatch(text) for text in texts):
        return list(texts)
    kind = int if all(text is None or text.lstrip("-").isdigit() for text in texts) else float
    return [None if text is None else kind(text) for text in texts]
