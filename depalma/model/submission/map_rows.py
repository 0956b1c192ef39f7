"""The argument of a task of a map: its only value, or a row such as `_1=a _2='b c' _seq=7`. [pure]

`_seq` is the number of the row, for `{#}`, and `_name` that of a `NamedRow`. A row is data, which no shell ever reads.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from functools import lru_cache

from depalma.model.jobs import Columns

Row = tuple[str, ...]
#: The most columns of a header, and the most characters of one name, as for any list or text of a request.
MAX_HEADINGS = MAX_NAME_CHARACTERS = 16_384
#: Of all names together, each with a separator.
MAX_HEADINGS_CHARACTERS = 131_072
#: One entry of a row, as `shlex.quote` writes it. It may be cut anywhere, since views shorten arguments.
ENTRY = re.compile(r"""(?<!\S)(_\w+)=((?:'[^']*'?|"'?"?|[^\s'"]+)*)""")
_WHOLE_ROW = re.compile(r"""\s*+(?:_\w++=(?:'[^']*+'|"'"|[^\s'"]++)*+(?:\s++|\Z))*+""")


class NamedRow(tuple[str, ...]):
    """The cells of an item for which `{}` is its name, and not all its cells. It compares as a tuple, by the cells."""

    name: str

    def __new__(cls, cells: Iterable[str] = (), name: str = "") -> NamedRow:
        """Makes the row. Only an argument of a job with `Columns.in_rows` can hold the name."""
        row = tuple.__new__(cls, cells)
        row.name = name
        return row


def argument_of(columns: Columns, row: Row, number: int | None = None) -> str:
    """Returns the argument of the task with these values. Without a `number`, the task's index tells it."""
    if not columns.in_rows:
        return row[0]
    entries = [f"_{place}={shlex.quote(value)}" for place, value in enumerate(row, 1)]
    if isinstance(row, NamedRow):  # It stands first, since views shorten arguments.
        entries.insert(0, f"_name={shlex.quote(row.name)}")
    return " ".join([*entries, f"_seq={number}"] if number else entries)


@lru_cache(maxsize=4)  # The key of a task is made of several parts of its row.
def row_in(columns: Columns, argument: str) -> tuple[Row, int | None]:
    """Returns the values in a task's argument, and the number of its row if it has that."""
    if not columns.in_rows:
        return (argument,), None
    entries = entries_in(argument)
    cells: list[str] = []
    while (cell := entries.get(f"_{len(cells) + 1}")) is not None:
        cells.append(cell)
    row = NamedRow(cells, entries["_name"]) if "_name" in entries else tuple(cells)
    number = entries.get("_seq")
    return row, int(number) if number and re.fullmatch("[0-9]{1,18}", number) else None


def check_row(columns: Columns, argument: str) -> None:
    """Refuses an argument of which `row_in` would leave something out. Errors: ValueError."""
    if not columns.in_rows:
        return
    numbered = [name for name, _ in ENTRY.findall(argument) if name[1:].isdecimal()]
    if not _WHOLE_ROW.fullmatch(argument) or len(numbered) != len(row_in(columns, argument)[0]):
        raise ValueError(f"the task's argument is no row such as _1=0.1 _2='a b', but: {argument[:200]}")


def entries_in(row: str) -> dict[str, str]:
    """Returns the entries of a row by their names, without their quotes."""
    if "'" not in row:
        return dict(ENTRY.findall(row))
    return {
        name: value.removeprefix("'").removesuffix("'").replace("'\"'\"'", "'") for name, value in ENTRY.findall(row)
    }
