"""`show GRAPH --report samples`: the samples of a graph as rows, and its steps as columns."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click

from depalma.client.jobs.samples import FLAT_COLUMNS, fetch_samples, flat_rows
from depalma.ctl.render.csv_output import CSV_FORMATS, write_csv
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.model.task_states import FAILURE_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import SampleRowJson


def show_samples(session: CliSession, job: int | str, state: str | None, limit: int | None) -> None:
    """Prints the tables of a job's graph. Programs get a row for each task instead. Errors: Rejected."""
    answer = session.run(fetch_samples(job, state, limit))
    if session.output in CSV_FORMATS:
        write_csv(session.output, FLAT_COLUMNS, [flat_rows(answer)])
    elif session.structured or session.output == "name":
        show_rows(session, [dict(zip(FLAT_COLUMNS, row, strict=True)) for row in flat_rows(answer)], (), key="task")
    else:
        for number, table in enumerate(table for table in answer["tables"] if table["rows"]):
            click.echo("\n" * bool(number), nl=False)
            columns: list[Column[SampleRowJson]] = [
                Column("SAMPLE", lambda row: row["sample"]),
                *(Column(clean(step), partial(_outcome, place)) for place, step in enumerate(table["steps"])),
                Column("REASON", partial(_reason, table["steps"]), cut=True),
            ]
            show_rows(session, table["rows"], columns, key="sample")
    if not any(table["rows"] for table in answer["tables"]):
        session.narrate("no sample has such a task" if answer["tables"] else "no step has a task for each sample")
    if limit and (total := max((table["total"] for table in answer["tables"]), default=0)) > limit:
        session.narrate(f"these are the first {limit:,} of {total:,} samples; --limit and --tasks STATE show others")
    if answer["more"]:
        session.warn("this graph is so large that some of its steps are left out")


def _outcome(place: int, row: SampleRowJson) -> str | None:
    return cell["outcome"] if (cell := row["cells"][place]) else None


def _reason(steps: list[str], row: SampleRowJson) -> str | None:
    """Returns the reason of the row's first failure, or else of its first task that was not reused."""
    cells = [(step, cell) for step, cell in zip(steps, row["cells"], strict=True) if cell and cell["reason"]]
    cells.sort(key=lambda pair: (pair[1]["outcome"] not in FAILURE_STATES, pair[1]["outcome"] == "ran"))
    told = (f"{step} ({cell['task']}): {cell['reason']}" for step, cell in cells if cell["outcome"] != "reused")
    return next(told, None)
