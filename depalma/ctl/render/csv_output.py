"""Tables as CSV: for programs (`csv`), and for spreadsheets with American or German settings.

No one file suits them all: German spreadsheets split at `;` and read `2.302` as 2302, and none takes a time with a zone
for a time.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

import click

from depalma.ctl.session import FORMATS, CliSession

CSV_FORMATS = ("csv", "csv-us", "csv-de")
_FORMULA = re.compile(r"\s*[=+\-@]|[\t\r]")
#: Text that a spreadsheet would turn into a number, a date or a truth value: `007`, `1.10`, `3-4`, `1e5`, `sep-2`.
_LOOKS_LIKE_VALUE = re.compile(
    r"[ $(.,]*\d[\d .,:/%€)+\-et]*(?:[ap]m)?|true|false|wahr|falsch"
    r"|(?:jan|feb|m[aä]r|march|apr|april|ma[iy]|jun[ei]?|jul[iy]?|aug|sept?|o[ck]t|nov|de[cz])[ ./-]?\d+",
    re.IGNORECASE,
)


def write_csv(csv_format: str, columns: Sequence[str], pages: Iterable[Iterable[Sequence[object]]]) -> None:
    """Prints the rows in UTF-8, page by page; the headings wait for the first page, which may fail to come.

    A cell is a text, a number, a date, an aware datetime, or None.
    """
    mark = "" if csv_format == "csv" else "\ufeff"  # without a byte order mark, Excel reads Latin-1
    heading = mark + _line(csv_format, columns)
    for page in pages:
        sys.stdout.buffer.write((heading + "".join(_line(csv_format, row) for row in page)).encode())
        sys.stdout.buffer.flush()
        heading = ""


def time_cell(at: float | None) -> datetime | None:
    """Returns the cell for seconds since the epoch."""
    return None if at is None else datetime.fromtimestamp(at, UTC)


def _line(csv_format: str, row: Sequence[object]) -> str:
    separator = ";" if csv_format == "csv-de" else ","
    return separator.join(_cell(csv_format, value) for value in row) + ("\n" if csv_format == "csv" else "\r\n")


def _cell(csv_format: str, value: object) -> str:
    """Returns a value as the text of a cell.

    `csv` writes times in UTC as ISO 8601. The formats for spreadsheets write local time without a zone, which
    spreadsheets recognise, and `csv-de` has a decimal comma.
    """
    if value is None:
        return ""
    if isinstance(value, str):
        return _text(value, for_spreadsheet=csv_format != "csv")
    if isinstance(value, datetime):
        if csv_format == "csv":
            return value.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        return value.astimezone().strftime("%Y-%m-%d %H:%M:%S")
    return str(value).replace(".", ",") if csv_format == "csv-de" else str(value)


def _text(text: str, *, for_spreadsheet: bool) -> str:
    """Returns a text as a cell. A leading `'` keeps spreadsheets from running it as a formula or converting it."""
    if _FORMULA.match(text) or (for_spreadsheet and _LOOKS_LIKE_VALUE.fullmatch(text)):
        text = "'" + text
    # The module csv quotes only for its own separator, but LibreOffice splits at commas, semicolons and tabs.
    return '"' + text.replace('"', '""') + '"' if re.search(r'[,;\t"\r\n]', text) else text


def _store(ctx: click.Context, _option: click.Parameter, value: str | None) -> None:
    """The callback of `-o`: stores the chosen format in the session, where the subcommand reads it."""
    if value is not None:
        ctx.ensure_object(CliSession).output = value


OUTPUT_WITH_CSV = click.option(
    "-o",
    "--output",
    type=click.Choice((*FORMATS, *CSV_FORMATS)),
    metavar="FORMAT",
    expose_value=False,
    allow_from_autoenv=False,
    callback=_store,
    help=f"Print as {', '.join(FORMATS)} or csv. For spreadsheets, use csv-us or csv-de.",
)


def refuse_csv(session: CliSession, needed: str) -> None:
    """Refuses `-o csv`, which works only with the option `needed`. Errors: click.UsageError."""
    if session.output in CSV_FORMATS:
        raise click.UsageError(f"-o {session.output} needs {needed}")
