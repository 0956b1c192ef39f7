"""The audit log: `events --audit`."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING

from depalma.client.routes import users as user_routes
from depalma.ctl.render.csv_output import CSV_FORMATS, time_cell, write_csv
from depalma.ctl.render.output import Column, print_json, show_rows
from depalma.ctl.render.text_format import clean, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AuditViewJson

#: The columns of the CSV export. Scripts rely on their order, so new ones go at the end.
_CSV_COLUMNS = ("index", "at", "person", "proven", "token", "address", "action", "target", "detail")
_COLUMNS: Sequence[Column[AuditViewJson]] = (
    Column("INDEX", lambda row: row["index"], right=True, wide=True),
    Column("TIME", lambda row: moment(row["at"])),
    Column("USER", lambda row: row["person"] and row["person"] + ("" if row["proven"] else " (claimed)")),
    Column("TOKEN", lambda row: row["token"], optional=True),
    Column("ADDRESS", lambda row: row["address"], optional=True),
    Column("ACTION", lambda row: row["action"]),
    Column("TARGET", lambda row: row["target"] if len(row["target"]) <= 40 else row["target"][:39] + "…", cut=True),
    Column("DETAIL", lambda row: _with_times(row["detail"]), cut=True),
)


def _with_times(detail: str) -> str:
    """Returns the details of an entry with its moments, which are seconds since the epoch, as times."""
    try:
        values = json.loads(detail)
    except ValueError:
        return detail  # It is empty, or an early release has cut it short.
    times = {name: moment(value) for name, value in values.items() if name == "until" or name.endswith("_at")}
    return json.dumps(values | times, ensure_ascii=False, separators=(",", ":")) if times else detail


def show_audit_log(session: CliSession, filters: Mapping[str, object], last: int | None) -> None:
    """Prints the entries of the audit log that match the filters, or only the `last` of them.

    CSV and JSON lines are printed page by page, so a long log need not fit into memory.
    """
    pages: Iterable[Iterable[AuditViewJson]] = _pages(session, filters)
    if last is not None:
        newest_first = chain.from_iterable(_pages(session, {**filters, "order": "newest"}))
        pages = [list(islice(newest_first, last))[::-1]]
    if session.output in CSV_FORMATS:
        write_csv(session.output, _CSV_COLUMNS, (map(_cells, page) for page in pages))
    elif session.output == "jsonl":
        for page in pages:
            for row in page:
                print_json(row)
    else:
        show_rows(session, [row for page in pages for row in page], _COLUMNS, key="index")


def _pages(session: CliSession, filters: Mapping[str, object]) -> Iterator[list[AuditViewJson]]:
    """Yields the matching entries page by page, and warns once of any reason why entries may be missing."""
    after: int | None = 0
    told: set[str] = set()
    while after is not None:
        page = session.run(user_routes.audit_page(filters, after))
        for note in sorted(set(page["notes"]) - told):
            session.warn(clean(note))
        told.update(page["notes"])
        yield page["entries"]
        after = page["next"]


def _cells(row: AuditViewJson) -> list[object]:
    """Returns an entry of the audit log as the cells of a CSV row."""
    cells = {**row, "at": time_cell(row["at"]), "proven": "yes" if row["proven"] else "no"}
    return [cells[name] for name in _CSV_COLUMNS]
