"""What jobs have used, for spreadsheets and bills: `usage --by`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date
from typing import TYPE_CHECKING, Any

import click

from depalma.ctl.option_values import PAST
from depalma.ctl.render.csv_output import CSV_FORMATS, time_cell, write_csv
from depalma.ctl.render.output import Column, Row, print_json, show_rows
from depalma.ctl.render.text_format import clean, duration, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.model.api.accounting import JobUse

GROUPS = ("job", "user", "tag", "host", "day")
_NUMBERS = (
    "wait_s", "run_s", "tasks", "succeeded", "failed", "timed_out", "cancelled", "lost", "attempts", "attempt_s",
    "slot_s", "memory_byte_s", "gpu_s",
)  # fmt: skip
#: The columns of the export, which docs/accounting.md promises to keep. New ones come at the end.
JOB_COLUMNS = (
    "job", "name", "user", "tags", "group", "state", "submitted_at", "started_at", "finished_at", *_NUMBERS, "hosts",
    "gpu_busy_s",
)  # fmt: skip
_USED: Sequence[Column[Row]] = (
    Column("TASKS", lambda row: row["tasks"], right=True),
    Column("OK", lambda row: row["succeeded"], right=True),
    Column("FAILED", lambda row: row["failed"] + row["timed_out"], right=True),
    Column("LOST", lambda row: row["lost"], right=True, wide=True),
    Column("CANCELLED", lambda row: row["cancelled"], right=True, wide=True),
    Column("ATTEMPTS", lambda row: row["attempts"], right=True, optional=True),
    # Waiting and run time belong to whole jobs. A host has only the time of the attempts that ran on it.
    Column("WAITED", lambda row: "-" if "host" in row else duration(row["wait_s"]), right=True, optional=True),
    Column("RAN", lambda row: duration(row["attempt_s" if "host" in row else "run_s"]), right=True),
    Column("SLOT TIME", lambda row: duration(row["slot_s"]), right=True),
    Column("GIB HOURS", lambda row: f"{row['memory_byte_s'] / 2**30 / 3600:.2f}", right=True, wide=True),
    Column("GPU TIME", lambda row: duration(row["gpu_s"]), right=True, wide=True),
    Column("GPU BUSY", lambda row: duration(row["gpu_busy_s"]), right=True, wide=True),
)
_OF_JOB: Sequence[Column[Row]] = (
    Column("JOB", lambda row: row["job"], right=True),
    Column("STATE", lambda row: row["state"]),
    Column("NAME", lambda row: row["name"], cut=True),
    Column("USER", lambda row: row["user"]),
    Column("FINISHED", lambda row: moment(row["finished_at"]), wide=True),
    *_USED,
)
SINCE = click.option("--since", type=PAST, metavar="TIME", help="Count jobs that ended after this time: 30d, 03:00.")
UNTIL = click.option("--until", type=PAST, metavar="TIME", help="Count jobs that ended before this time.")
USER = click.option("--user", metavar="USER", help="Count only the jobs of this user.")
TAG = click.option("--tag", metavar="TAG", help="Count only jobs with this tag.")
UNFINISHED = click.option("--unfinished", is_flag=True, help="Also count jobs that have not ended yet.")


def show_use(session: CliSession, group_by: str, filters: Mapping[str, Any]) -> None:
    """Prints what jobs have used: tasks, attempts, time, slots, memory and GPUs.

    Archived jobs are included. A job belongs to the period in which it ended. docs/accounting.md describes the columns.
    """
    if filters["unfinished"] and filters["until"] is not None:
        raise click.UsageError("--unfinished counts up to now, so it cannot be used with --until")
    notes: list[str] = []
    found = _pages(session, filters, notes)
    if group_by == "job":
        _print_jobs(session, found)
    else:
        _print_groups(session, found, group_by)
    for note in notes:
        session.narrate(f"note: {clean(note)}")


def _pages(session: CliSession, filters: Mapping[str, Any], notes: list[str]) -> Iterator[list[JobUse]]:
    """Yields the jobs page by page. The master's notes are added to `notes` when the last page is consumed."""
    from depalma.client.jobs.calls import accounting_page

    params = {**filters, "unfinished": "1" if filters["unfinished"] else None}
    while True:
        page = session.run(accounting_page(params))
        yield page.rows
        if page.next is None:
            notes += page.notes
            return
        params["before"] = page.next


def _print_jobs(session: CliSession, pages: Iterable[list[JobUse]]) -> None:
    """Prints a row for each job. CSV and JSON lines are streamed page by page; other formats read all first."""
    import msgspec

    if session.output in CSV_FORMATS:
        write_csv(session.output, JOB_COLUMNS, ([_csv_row(row) for row in page] for page in pages))
        return
    rows = (msgspec.to_builtins(_plain(row)) for page in pages for row in page)
    if session.output == "jsonl":
        for row in rows:
            print_json(row)
    else:
        show_rows(session, list(rows), _OF_JOB, key="job")


def _print_groups(session: CliSession, pages: Iterable[list[JobUse]], by: Any) -> None:
    """Sums up what the jobs have used by user, tag, host or day, as `by` says, and prints a row for each."""
    import msgspec

    from depalma.model.api.accounting import grouped

    rows = []
    for group in grouped((row for page in pages for row in page), by):
        values = msgspec.to_builtins(group)
        rows.append({by: values.pop("key")} | {name: _rounded(value) for name, value in values.items()})
    if session.output in CSV_FORMATS:
        if by == "day":
            rows = [row | {"day": date.fromisoformat(row["day"]) if row["day"] else None} for row in rows]
        names = (by, "jobs", *_NUMBERS, "gpu_busy_s")
        write_csv(session.output, names, [[[row[name] for name in names] for row in rows]])
        return
    columns: Sequence[Column[Row]] = (
        Column(by.upper(), lambda row: row[by] or "(none)"),
        Column("JOBS", lambda row: row["jobs"], right=True),
        *_USED,
    )
    show_rows(session, rows, columns, key=by)


def _plain(row: JobUse) -> dict[str, Any]:
    """Returns a job's values for the columns of the export, with only the names of its hosts."""
    values = {name: getattr(row, name) for name in JOB_COLUMNS}
    return values | {"hosts": _hosts(row)}


def _hosts(row: JobUse) -> list[str]:
    return [use.host for use in row.hosts if use.host]


def _csv_row(row: JobUse) -> list[object]:
    """Returns a job's cells in the order of `JOB_COLUMNS`. Its tags and hosts are each joined by `;`."""
    values: dict[str, Any] = _plain(row) | {"tags": ";".join(row.tags), "hosts": ";".join(_hosts(row))}
    for name in ("submitted_at", "started_at", "finished_at"):
        values[name] = time_cell(values[name])
    return list(values.values())


def _rounded(value: Any) -> Any:
    return round(value, 3) if isinstance(value, float) else value
