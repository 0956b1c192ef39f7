"""Formats of tables. [pure]

`squeue` and `sinfo` have `-o '%.18i %j'`, `-O jobid:10,name` and `-S -t,i`; `sacct` has `-o JobID%20,State`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from depalma.ctl.render.text_format import clean

_PLACE = re.compile(r"%(\.?)([-#]?[0-9]{0,4})(.?)")


class Column[T](NamedTuple):
    name: str  #: for -O
    title: str
    value: Callable[[T], object]


def from_names[T](text: str, columns: Mapping[str, Column[T]]) -> str:
    """Translates a format of -O, such as `jobid:10,name`, into that of -o, such as `%10A%20j`. Errors: ValueError."""
    if text.lower() == "all":
        return "%all"
    letters = {column.name: letter for letter, column in columns.items()}
    parts = []
    for entry in filter(None, text.split(",")):
        name, colon, rest = entry.partition(":")
        if name.lower() not in letters:
            raise ValueError(f"Invalid format specification: {name}; there are: {', '.join(sorted(letters))}")
        suffix = rest.lstrip(".0123456789")
        parts.append(f"%{rest.removesuffix(suffix) if colon else 20}{letters[name.lower()]}{suffix}")
    return "".join(parts)


def expanded[T](form: str, columns: Mapping[str, Column[T]]) -> str:
    """Returns a format with all letters in the place of `%all`."""
    return "|".join(f"%{letter}" for letter in sorted(columns, key=str.swapcase)) if form == "%all" else form


def letters_of[T](form: str, columns: Mapping[str, Column[T]]) -> list[str]:
    """Returns the letters of a format. Errors: ValueError."""
    letters = [match[3] for match in _PLACE.finditer(form)]
    for letter in letters:
        if letter not in columns:
            raise ValueError(f"Invalid format specification: %{letter}; there are: %{' %'.join(sorted(columns))}")
    return letters


def sort[T](rows: list[T], keys: str, columns: Mapping[str, Column[T]]) -> None:
    """Sorts rows in place by the format letters in `keys`, such as `-t,i`, where `-` reverses. Errors: ValueError."""
    for key in reversed(keys.split(",")):
        value = columns[letters_of(f"%{key.lstrip('+-')}", columns)[0]].value
        rows.sort(key=lambda row: _sortable(value(row)), reverse=key.startswith("-"))


def _sortable(value: object) -> tuple[int, str]:
    """Returns a sort key under which numbers within texts, and durations such as `1:02:03`, compare by value."""
    if isinstance(value, int) and value < 0:
        return value, ""
    return str(value).count(":"), re.sub("[0-9]+", lambda digits: digits[0].zfill(20), str(value))


def lines[T](rows: Sequence[T], form: str, columns: Mapping[str, Column[T]], *, header: bool) -> Iterator[str]:
    """Yields the lines of a table. Values are cut to their widths; `#` is the width of the longest."""
    chosen = [columns[letter] for letter in letters_of(form, columns)]
    table = [[column.title for column in chosen]] * header
    table += [[clean(str(column.value(row))) for column in chosen] for row in rows]
    lead, *parts = _PLACE.split(form)
    widths = [
        max((len(cells[place]) for cells in table), default=0) if "#" in width else int(width.lstrip("-") or 0)
        for place, width in enumerate(parts[1::4])
    ]
    for cells in table:
        yield lead + "".join(
            (cell.rjust if right else cell.ljust)(width)[: width or None] + after
            for cell, right, width, after in zip(cells, parts[::4], widths, parts[3::4], strict=True)
        )


class AccountingField(NamedTuple):
    """A field of `sacct`, `sacctmgr` or `sshare`."""

    name: str
    width: int = 0  #: below 0: aligned to the left; 0: not given


def parse_fields(form: str) -> list[AccountingField]:
    """Returns the fields of `JobID%-20,State`. Errors: ValueError."""
    fields = []
    for text in re.findall(r"[^,\s]+", form) or [form]:
        match = re.fullmatch(r"(\w+)(?:%(-?[0-9]{1,4}))?", text)
        if not match:
            raise ValueError(f'Invalid field requested: "{text}"')
        fields.append(AccountingField(match[1], int(match[2] or 0)))
    return fields


def accounting_lines(
    fields: Sequence[AccountingField], table: list[list[str]], options: Mapping[str, str]
) -> Iterator[str]:
    """Yields the lines of a table, as --noheader, --parsable, --parsable2 and --delimiter ask."""
    is_parsable = options.keys() & {"parsable", "parsable2"}
    widths = [field.width or 10 for field in fields]
    header = [] if "noheader" in options else [[field.name for field in fields]]
    if header and not is_parsable:
        header = [[field.name[: abs(width)] for field, width in zip(fields, widths, strict=True)]]
        header.append(["-" * abs(width) for width in widths])
    for cells in header + table:
        if is_parsable:
            yield options.get("delimiter", "|").join(cells if "parsable2" in options else [*cells, ""])
        else:
            yield "".join(map(_fitted, cells, widths, strict=False))


def _fitted(text: str, width: int) -> str:
    """Pads a cell as sacct does: aligned to the right, or to the left if `width` is negative. A cut one ends in `+`."""
    if len(text) > abs(width):
        text = text[: abs(width) - 1] + "+"
    return text.rjust(width).ljust(-width) + " "
