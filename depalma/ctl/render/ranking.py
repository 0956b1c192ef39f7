"""Tasks with their parameters and reported values as a table."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from depalma.ctl.render.eta import progress_bar
from depalma.ctl.render.job_details import reported_values
from depalma.ctl.render.job_table import running_time
from depalma.ctl.render.output import Column
from depalma.ctl.render.text_format import ago, clean, figures

if TYPE_CHECKING:
    from depalma.client.routes.json_types import RankedTaskJson, TaskViewJson

    class TaskWithParameters(TaskViewJson, total=False):
        argument: str
        parameters: dict[str, str]

    class BestTask(RankedTaskJson, total=False):
        """The best task of a job, with fields of that job."""

        user: str
        submitted_at: float

    TaskRow = RankedTaskJson | TaskWithParameters


def ranking_columns(
    tasks: Sequence[RankedTaskJson], name: str, *, of_several_jobs: bool
) -> list[Column[RankedTaskJson]]:
    """Returns the columns for tasks that are sorted by the value of this name."""
    job_name: Column[RankedTaskJson] = Column("NAME", lambda task: task["name"], cut=True)
    return [
        Column("TASK", lambda task: task["task"], right=True),
        *([job_name] if of_several_jobs else []),
        Column("STATE", lambda task: task["state"]),
        Column("HOST", lambda task: task["host"], wide=True),
        *with_parameters(tasks, reported_columns(tasks, first=name)),
        Column("TIME", lambda task: task.get("started_at") and running_time(task), right=True, wide=True),
    ]


def piped_ranking_columns(tasks: Sequence[RankedTaskJson], name: str) -> list[Column[RankedTaskJson]]:
    """Returns the columns for the tasks of one job in a pipe, where scripts read them by position."""
    return [
        Column("TASK", lambda task: task["task"], right=True),
        Column("STATE", lambda task: task["state"]),
        Column("HOST", lambda task: task["host"], wide=True),
        Column("ARGUMENT", lambda task: task["argument"], wide=not any(task["argument"] for task in tasks)),
        *reported_columns(tasks, first=name, step_last=False),
    ]


def best_task_columns(tasks: Sequence[BestTask], name: str) -> list[Column[BestTask]]:
    """Returns the columns for the best task of each job. A row also has the `user` and `submitted_at` of its job."""
    return [
        Column("ID", lambda task: task["job"], right=True),
        Column("NAME", lambda task: task["name"], cut=True),
        Column("BEST", lambda task: task["task"], right=True),
        Column("STATE", lambda task: task["state"]),
        reported_columns(tasks, first=name)[0] if name == "progress" and tasks else _value_column(name, tasks),
        *with_parameters(tasks, []),
        Column("USER", lambda task: task["user"], optional=True),
        Column("SUBMITTED", lambda task: ago(task["submitted_at"]), optional=True),
    ]


def with_parameters(tasks: Sequence[TaskRow], values: list[Column[TaskRow]]) -> list[Column[TaskRow]]:
    """Returns the columns `values`, preceded by a column for each parameter of the tasks.

    Parameters in which all rows agree follow the values instead, so a narrow terminal drops them first.
    """
    names = list(dict.fromkeys(name for task in tasks for name in task.get("parameters", ())))
    leading = [name for name in names if len({_parameter(name, task) for task in tasks}) > 1] or names[:1]

    def column(name: str) -> Column[TaskRow]:
        return Column(clean(name).upper(), partial(_parameter, name), cut=True, optional=name != leading[0])

    return [*map(column, leading), *values, *(column(name) for name in names if name not in leading)]


def reported_columns(tasks: Sequence[TaskRow], first: str = "", *, step_last: bool = True) -> list[Column[TaskRow]]:
    """Returns a column for the progress, and one for each number that any of the tasks has reported."""
    names = list(dict.fromkeys(name for task in tasks for name in reported_values(task)))
    names.sort(key=lambda name: (name != first, step_last and name == "step"))
    columns = [_value_column(name, tasks)._replace(optional=name != names[0]) for name in names]
    has_fraction = any((task.get("progress") or {}).get("fraction") is not None for task in tasks)
    return [Column("PROGRESS", progress_bar, optional=bool(names)), *columns] if has_fraction else columns


def _value_column(name: str, tasks: Sequence[TaskRow]) -> Column[TaskRow]:
    """Returns the column of a reported number, with the digits that tell these tasks apart."""

    def values_of(task: TaskRow) -> dict[str, float | None]:
        return (task.get("progress") or {}).get("values") or {}

    texts = figures(values_of(task).get(name) for task in tasks)

    def cell(task: TaskRow) -> str | None:
        return texts[values_of(task)[name]] if name in values_of(task) else None

    return Column(clean(name).upper(), cell, right=True)


def _parameter(name: str, task: TaskRow) -> object:
    return task.get("parameters", {}).get(name)


def doubt_about(best: RankedTaskJson, name: str) -> str:
    """Returns a warning if the best task of a ranking by `name` is no valid result; else ""."""
    if best["caveat"] in ("", "unfinished"):  # The table has the state of each task.
        return ""
    return f"no task has succeeded with a number for {clean(name)}"
