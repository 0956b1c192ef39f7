"""Tables of arguments: the files of `--csv`, and the lists that `--colsep` and `--header` cut into columns."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from depalma.model.submission.map_rows import MAX_HEADINGS, MAX_HEADINGS_CHARACTERS, MAX_NAME_CHARACTERS, Row
from depalma.model.submission.map_template import COLUMN_NAME
from depalma.model.text.amounts import counted

_SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs"}
#: The header is sought among so many rows that are not empty.
_TOP_ROWS = 20
_STATED_SEPARATOR = re.compile(r'"?sep=(.)"?')


class BadItems(ValueError):
    """Arguments that cannot be read, or that cannot be the items of a job."""


class Table(NamedTuple):
    """Rows that all have the same number of cells."""

    rows: list[Row]
    names: Row = ()  #: empty without a header
    header_at: str = ""  #: the place of the header, for messages
    linked: bool = False  #: its rows are paired with those of the table before it


class _Line(NamedTuple):
    """A row, and the number of the line on which it begins."""

    number: int
    cells: Row


def listed(cells: Sequence[str]) -> str:
    """Returns cells as messages show them, cut after a few lines."""
    text = ", ".join(map(repr, cells))
    return text if len(text) <= 400 else f"{text[:400]}…"


def check_header(names: Row) -> None:
    """Refuses a header that the masters would refuse in their own terms. Errors: BadItems."""
    if len(names) > MAX_HEADINGS:
        raise BadItems(f"the header has {len(names):,} columns; at most {MAX_HEADINGS:,} are allowed")
    for place, name in enumerate(names, 1):
        if len(name) > MAX_NAME_CHARACTERS:
            raise BadItems(
                f"the name of column {place} has {len(name):,} characters; at most {MAX_NAME_CHARACTERS:,} are allowed"
            )
    if (characters := sum(len(name) + 1 for name in names)) > MAX_HEADINGS_CHARACTERS:
        raise BadItems(f"the header has {characters:,} characters; at most {MAX_HEADINGS_CHARACTERS:,} are allowed")


def cut(values: Sequence[str], file: str, colsep: re.Pattern[str] | None, *, has_header: bool) -> Table:
    """Cuts the lines of a file, or words, as GNU parallel does: at `colsep` into trimmed cells, or else at tabs.

    Rows of several columns are left out if they are empty. Errors: BadItems for a quoted cell or an uneven row.
    """
    place = f"{file}, line" if file else "argument"
    split = colsep.split if colsep else lambda value: value.split("\t")
    blanks = " \t\r\n" if colsep else ""
    lines = [
        _Line(number, tuple((cell or "").strip(blanks) for cell in split(value)))
        for number, value in enumerate(values, 1)
    ]
    if any(len(line.cells) > 1 for line in lines):
        lines = [line for line in lines if "".join(line.cells).strip()]
    for line in lines:
        if (colsep or len(line.cells) > 1) and any(cell.startswith('"') for cell in line.cells):
            raise BadItems(
                f"{place} {line.number} has a cell in quotes, and would be cut into {listed(line.cells)}; "
                "read such a table with --csv FILE"
            )
        if len(line.cells) != len(lines[0].cells):
            raise _uneven(place, line, lines[0])
    rows = [line.cells for line in lines]
    return Table(rows[1:], rows[0], f"{place} {lines[0].number}") if has_header and rows else Table(rows)


def from_csv(text: str, file: str, wanted: Collection[str]) -> Table:
    """Reads a table with a header, without its title and its empty rows. Errors: BadItems.

    `wanted` are the names in the command's braces. They tell the header from a title, and which separator is meant.
    If the table has none of them, only its likeliest header is returned, for the caller's message.
    """
    lines, place = list(io.StringIO(text, newline="")), f"{file}, line"
    separators: Collection[str] = _SEPARATORS
    if lines and (stated := _STATED_SEPARATOR.fullmatch(lines[0].rstrip("\n"))):  # as Excel takes it
        separators, lines[0] = stated[1], "\n"
    tops = {one: top for one in separators if (top := _top(lines, one, place))}
    if not tops:
        list(_lines(lines, next(iter(separators)), place))  # It raises if bad quotes are the cause.
        return Table([])
    headers = {one: header for one, top in tops.items() if (header := _header(top, wanted))}
    if not headers and any(map(COLUMN_NAME.fullmatch, wanted)):
        fullest = max((line for top in tops.values() for line in top), key=_filled)
        return Table([], fullest.cells, f"{place} {fullest.number}")
    headers = headers or {one: top[0] for one, top in tops.items()}
    several = {one: header for one, header in headers.items() if len(header.cells) > 1}
    tables, errors = {}, []
    for separator, header in sorted((several or headers).items(), key=lambda entry: -len(entry[1].cells)):
        try:
            tables[separator] = _table(lines, separator, place, header, is_named=bool({*header.cells} & {*wanted}))
        except BadItems as error:
            errors.append(error)
    first = next(iter(tables.values()), None)
    # One column that the command does not name may as well be a title above rows that have not been cut.
    if first is None or (errors and not several and first.names[0] not in wanted):
        raise errors[0]
    if any(table != first for table in tables.values()):
        ways = " or at ".join(_SEPARATORS[one] for one in tables)
        raise BadItems(f"{file} can be cut at {ways}; say which in a first line, such as sep=;")
    return first


def _top(lines: Sequence[str], separator: str, place: str) -> list[_Line]:
    """Returns the rows among which the header is sought. They end early if the quotes do not fit the separator."""
    top: list[_Line] = []
    with suppress(BadItems):
        top.extend(islice(_lines(lines, separator, place), _TOP_ROWS))
    return top


def _header(top: Sequence[_Line], wanted: Collection[str]) -> _Line | None:
    """Returns the first row that has a wanted name. One that is no fuller than a row of several cells above is data."""
    fullest = 0
    for line in top:
        if any(cell in wanted for cell in line.cells) and (_filled(line) > fullest or fullest == 1):
            return line
        fullest = max(fullest, _filled(line))
    return None


def _filled(line: _Line) -> int:
    return sum(map(bool, line.cells))


def _table(lines: Sequence[str], separator: str, place: str, header: _Line, *, is_named: bool) -> Table:
    """Returns the rows below a header, without empty columns at the right. Errors: BadItems."""
    names = header.cells
    named = max(at for at, name in enumerate(names, 1) if name)
    width, rows = named, []
    for line in _lines(lines, separator, place):
        if line.number <= header.number:
            continue
        if not named <= len(line.cells) <= len(names):
            raise _uneven(place, line, header)
        if named > 1 and line.cells == names:
            raise BadItems(f"{place} {line.number} repeats the header; delete it")
        while any(line.cells[width:]):
            width += 1
        rows.append(line.cells)
    # If the command names no column, nothing confirms the header. Taking the wrong row would lose or add a task.
    if not is_named and (named < width or any(re.fullmatch(r"[-+]?[0-9][0-9.,e-]*", name) for name in names)):
        raise BadItems(
            f"{place} {header.number} has {listed(names[:width])}, which may be a title or data; "
            "give the table a header, and write its names in the command, as in {name}"
        )
    return Table([row[:width] + ("",) * (width - len(row)) for row in rows], names[:width], f"{place} {header.number}")


def _lines(lines: Sequence[str], separator: str, place: str) -> Iterator[_Line]:
    """Yields the rows that are not empty. Only a cell in quotes keeps blanks at its ends. Errors: BadItems."""
    reader, start = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True), 0
    try:
        for cells in reader:
            row = tuple(map(str.strip, cells))
            if any(row):
                if row != tuple(cells):
                    written = "".join(lines[start : reader.line_num])
                    row = tuple(
                        cell if '"' + cell.replace('"', '""') + '"' in written else cell.strip() for cell in cells
                    )
                yield _Line(start + 1, row)
            start = reader.line_num
    except csv.Error as error:
        if "field limit" in str(error):
            raise BadItems(
                f"{place} {start + 1} has a cell of more than {csv.field_size_limit():,} characters, which is the "
                "limit; put such a value into a file, and the file's name into the table"
            ) from error
        raise BadItems(
            f"{place} {start + 1} cannot be read ({error}); a cell that begins with a quote ends with one, "
            "and quotes within it are doubled"
        ) from error


def _uneven(place: str, line: _Line, first: _Line) -> BadItems:
    return BadItems(
        f"{place} {line.number} has {counted(len(line.cells), 'column')} ({listed(line.cells)}), "
        f"but {place.rpartition(' ')[2]} {first.number} has {len(first.cells)} ({listed(first.cells)})"
    )
