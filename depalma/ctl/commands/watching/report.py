"""Tables about all tasks of a job: `show --report`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl import ids
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Column, Row, print_document, show_rows, show_value
from depalma.ctl.render.text_format import clean, count, duration, listed, moment, size
from depalma.ctl.render.working_directories import offer_of
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import MeasuredJson


MOST_ROWS = 4_000
FIRST = click.option("--first", type=Whole(0), metavar="INDEX", help="Begin the map with this task.")
COUNT = click.option("--count", "most", type=Whole(1), metavar="N", help="Limit the map to N tasks.")


def _field(name: str, shown: Callable[[Any], object] = str, heading: str = "", *, right: bool = True) -> Column[Row]:
    """Returns the column that shows the key `name` of each row, formatted by `shown`."""
    return Column(heading or name.upper(), lambda row: shown(row[name]), right=right)


def _show(session: CliSession, answer: Row, rows: Sequence[Row], columns: Sequence[Column[Row]], key: str) -> None:
    """Prints the master's whole answer for programs, and otherwise the rows as a table."""
    if session.structured:
        print_document(session, answer)
    else:
        show_rows(session, rows, columns, key=key)


def failures(session: CliSession, job: str) -> None:
    """Group the failed tasks by their error message."""
    number = ids.job_id(session, job)
    found = session.run(job_reports.failures(number))
    total = found["total"]
    # The master groups failures in portions. Tasks that fail meanwhile are not waited for, or this might never end.
    while found["pending"] and found["total"] - found["pending"] < total:
        found = session.run(job_reports.failures(number))
    columns: Sequence[Column[Row]] = (
        _field("count", heading="TASKS"),
        Column("MESSAGE", lambda row: row["message"], cut=True),
        Column("FIRST", lambda row: row["task"]),
        Column("ARGUMENT", lambda row: row.get("named_argument") or row["argument"], cut=True),
        Column("HOSTS", lambda row: listed(row["hosts"]), wide=True, cut=True),
    )
    _show(session, found, [{**group, **group["examples"][0]} for group in found["groups"]], columns, "task")
    if found["other"]:
        session.narrate(f"and {count(found['other'], 'task')} with other messages")


def usage(session: CliSession, job: str) -> None:
    """Show the run time, processor time, peak memory and disk of the finished tasks."""
    found = session.run(job_reports.usage(job))
    figures: list[tuple[str, MeasuredJson | None, Callable[[float | None], str], float]] = [
        ("run time", found["run_s"], duration, found["timeout_s"]),
        ("processor time", found["cpu_s"], duration, 0),
        ("peak memory", found["peak_memory_bytes"], size, found["memory_bytes"]),
        ("disk", found["disk_bytes"], size, found["scratch_bytes"]),
    ]
    rows = [
        {**one, "figure": name, "mean": shown(one["mean"]), "max": shown(one["max"]), "limit": shown(limit or None)}
        for name, one, shown, limit in figures
        if one is not None
    ]
    columns = [_field("figure", right=False), _field("count", heading="TASKS"), *map(_field, ("mean", "max", "limit"))]
    _show(session, found, rows, [*columns, _field("max_task", heading="MAX IN", right=False)], "figure")


def task_map(session: CliSession, job: str, rows: int, first: int | None, most: int | None) -> None:
    """Count the tasks in each state, by ranges of their indices."""
    found = session.run(job_reports.task_map(job, rows, first, most))
    end, step, states = found["first"] + found["count"], found["per_cell"], found["states"]
    cells = [
        {"tasks": f"{start}-{min(start + step, end) - 1}", **{state: states[state][cell] for state in states}}
        for cell, start in enumerate(range(found["first"], end, step))
    ]
    _show(session, found, cells, [_field("tasks", right=False), *map(_field, states)], "tasks")


def timeline(session: CliSession, job: str, rows: int) -> None:
    """Show over time how many tasks waited, ran and ended."""
    found = session.run(job_reports.timeline(job, rows))
    names: Final = ("waiting", "running", "started", "succeeded", "failed")
    bins = [
        {"time": found["since"] + place * found["step_s"], **{name: found[name][place] for name in names}}
        for place in range(len(found["running"]))
    ]
    _show(session, found, bins, [_field("time", moment, right=False), *map(_field, names)], "time")


def files(session: CliSession, target: ids.Target, version: int | None) -> None:
    """List the result files of a job or a task, or the files in a version of a task's checkpoint."""
    job, index = ids.job_id(session, target[0]), target[1]
    if index is not None or version:
        task = ids.only_task(session, job, index, "--checkpoint-version")
        found = session.run(job_reports.task_files(task, version))
        show_rows(
            session, found["files"], [_field("name", right=False), _field("size_bytes", size, "SIZE")], key="name"
        )
        for name, target_name in found["links"].items():
            session.narrate(clean(f"{name} is a link to {target_name}"))
        if not version and (offer := offer_of(session, session.run(job_routes.task(task)))):
            session.warn(f"this list lacks what the task has left on its host: {offer}")
        return
    tasks = session.run(job_reports.packed_outputs(job))
    show_rows(session, tasks, [_field("task", right=False), _field("size_bytes", size, "PACKED")], key="task")


def argument(session: CliSession, target: ids.Target) -> None:
    """Show the argument of a task, shortened."""
    if target[1] is None:
        raise click.UsageError(f"name a task, such as {target[0]}.0")
    found = session.run(job_reports.argument(f"{target[0]}.{target[1]}"))
    show_value(session, found, [("Argument", found["named_argument"] or found["argument"])], key="argument")
