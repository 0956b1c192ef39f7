"""Prints data on stdout in the format asked for: aligned columns for humans, one value for programs.

Tables that are piped are plain columns without truncation; on a terminal they fit its width.
"""

from __future__ import annotations

import json
import os
import sys
import textwrap
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

import click

from depalma.ctl.render.text_format import clean, cut_apart
from depalma.ctl.session import CliSession
from depalma.model.task_states import STATES

Row = Mapping[str, Any]
#: A row as JSON, mostly of a type in client/routes/json_types.pyi.
# Not a type parameter, for which mypy would infer no variance: a column of any mapping serves each kind of row.
R = TypeVar("R", bound=Mapping[str, object], contravariant=True)

#: Colours of states on a terminal; everything else is the terminal's own colour.
STATE_STYLES = {
    "ok": "green", "warn": "yellow", "fail": "red",
    "up": "green", "leader": "green", "candidate": "yellow",
    "lost": "red", "kicked": "red", "unreachable": "red", "down": "red",
    "suspect": "yellow", "lagging": "yellow", "draining": "yellow", "drained": "yellow", "owner": "yellow",
    "free": "green", "shared": "cyan", "taken": "cyan",
    **{state: row.colour for state, row in STATES.items()},
}  # fmt: skip


class Column(NamedTuple, Generic[R]):
    """One column of a table: its heading and how a row's cell is made."""

    heading: str
    cell: Callable[[R], object]
    right: bool = False
    wide: bool = False  #: only with `-o wide`
    cut: bool = False  #: may be shortened to fit a terminal
    narrowest: int = 8  #: when it is shortened, it keeps so many characters
    optional: bool = False  #: is left out if the terminal is too narrow


def is_read_at_terminal(session: CliSession) -> bool:
    """Returns whether the output may be shortened and arranged for the eye, which would mislead a script."""
    return session.output in ("table", "wide") and sys.stdout.isatty()


def show_rows(session: CliSession, rows: Sequence[R], columns: Sequence[Column[R]], *, key: str) -> None:
    """Prints a list; `key` is the field that `-o name` prints."""
    if session.output in ("json", "yaml"):
        print_document(session, list(rows))
    elif session.output == "jsonl":
        for row in rows:
            print_json(row)
    elif session.output == "name":
        _print_lines(clean(str(row[key])) for row in rows)
    else:
        shown = [column for column in columns if session.output == "wide" or not column.wide]
        _print_table(session, shown, [[_text(column.cell(row)) for column in shown] for row in rows])


def show_value(session: CliSession, value: Row, lines: Sequence[tuple[str, object]], *, key: str) -> None:
    """Prints one thing: `lines` are heading and text for humans, `value` is for programs."""
    if session.structured:
        print_document(session, value)
    elif session.output == "name":
        click.echo(clean(str(value[key])))
    else:
        width = max((len(heading) for heading, _ in lines), default=0)
        _print_lines(_labelled(f"{heading:<{width}}  ", _text(text)) for heading, text in lines)


def _labelled(label: str, text: str) -> str:
    """Returns a line of `show_value`. A terminal gets it wrapped at words, unless it has a command to copy."""
    if not sys.stdout.isatty() or label.startswith("Command") or "depalmactl " in text:
        return (label + text).rstrip()
    width = max(20, _terminal_width() - len(label))
    rows = textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False)
    return label + f"\n{' ' * len(label)}".join(rows)


def show_ids(session: CliSession, ids: Iterable[object]) -> None:
    """Prints the ids of what a subcommand made or changed, for scripts. At a terminal its message names them."""
    if session.quiet or session.output == "name" or not (sys.stdout.isatty() and sys.stderr.isatty()):
        _print_lines(map(str, ids))


def print_document(session: CliSession, value: object) -> None:
    """Prints one value as YAML if that was asked for, otherwise as JSON."""
    (print_yaml if session.output == "yaml" else print_json)(value)


def print_json(value: object) -> None:
    """Prints one JSON value on one line, and flushes it."""
    click.echo(json.dumps(value, ensure_ascii=False, separators=(",", ":")))


def print_yaml(value: object) -> None:
    """Prints one YAML document."""
    import yaml

    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    click.echo(yaml.dump(value, Dumper=dumper, sort_keys=False, allow_unicode=True), nl=False)


def _print_lines(lines: Iterable[str]) -> None:
    text = "".join(f"{line}\n" for line in lines)
    if text:
        click.echo(text, nl=False)


def plain_table(
    headings: Sequence[str],
    cells: Sequence[Sequence[str]],
    right: Sequence[bool],
    styles: Mapping[int, Mapping[str, str]] | None = None,
) -> list[str]:
    """Returns the lines of a table with columns aligned by spaces, nothing cut.

    `styles` maps the position of a column to the colour for each of its texts. If it is given, the heading is bold.
    """
    lines = [list(headings), *[list(row) for row in cells]]
    widths = [max(cell_width(line[position]) for line in lines) for position in range(len(headings))]
    made = []
    for line in lines:
        filled = list(map(_filled, line, widths, right, strict=False))
        for place, colors in (styles or {}).items():
            if line[place] in colors:
                filled[place] = click.style(filled[place], fg=colors[line[place]])
        made.append("  ".join(filled).rstrip())
    return made if styles is None else [click.style(made[0], bold=True), *made[1:]]


def cell_width(text: str) -> int:
    """Returns how many columns of a terminal the text takes."""
    if text.isascii():
        return len(text)
    return sum(map(_character_width, text))


def _character_width(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    is_wide = unicodedata.east_asian_width(character) in ("W", "F")
    return 2 if is_wide else 1


def _filled(text: str, width: int, to_right: bool) -> str:
    """Pads a cell with spaces to `width` terminal columns: on its left if `to_right`, else on its right."""
    fill = " " * (width - cell_width(text))
    return fill + text if to_right else text + fill


def _print_table(session: CliSession, columns: Sequence[Column[Any]], cells: Sequence[Sequence[str]]) -> None:
    """Prints a table. A pipe gets all of it; a terminal gets colours, and columns dropped or cut to fit its width."""
    if session.output == "table" and sys.stdout.isatty():
        kept = _columns_that_fit(columns, cells)
        columns, cells = [columns[place] for place in kept], [[row[place] for place in kept] for row in cells]
    headings, right = [column.heading for column in columns], [column.right for column in columns]
    if not sys.stdout.isatty():
        _print_lines(plain_table(headings, cells, right))
        return
    widths = fitted(
        [max(map(cell_width, column)) for column in zip(headings, *cells, strict=True)], columns, _terminal_width()
    )
    by_column = zip(zip(*cells, strict=True), widths, strict=False)
    short = list(zip(*(cut_apart(texts, partial(_cut, width=width)) for texts, width in by_column), strict=True))
    styles = {place: STATE_STYLES for place, heading in enumerate(headings) if heading in ("STATE", "ROLE")}
    _print_lines(plain_table(headings, short, right, styles if session.color else None))


def _columns_that_fit(columns: Sequence[Column[Any]], cells: Sequence[Sequence[str]]) -> list[int]:
    """Returns the positions of the columns to print. Optional ones are dropped, from the right, until the rest fit."""
    needs = {}
    for place, column in enumerate(columns):
        width = max([len(column.heading), *(cell_width(row[place]) for row in cells)])
        needs[place] = min(width, max(column.narrowest, 14)) if column.cut else width
    for place in reversed(range(len(columns))):
        if columns[place].optional and sum(needs.values()) + 2 * (len(needs) - 1) > _terminal_width():
            del needs[place]
    return list(needs)


def _terminal_width() -> int:
    """Returns $COLUMNS if it is set, else the width of the terminal, else 80."""
    wanted = os.environ.get("COLUMNS", "")
    try:
        return int(wanted) if wanted.isdigit() else os.get_terminal_size(sys.stdout.fileno()).columns or 80
    except OSError, ValueError:
        return 80


def fitted(widths: Sequence[int], columns: Sequence[Column[Any]], width: int) -> list[int]:
    """Returns column widths that fit into `width`. Of the columns that may be cut, the widest is shortened first.

    Ids, states and numbers are never cut, even if the table is then too wide, because users type them next.
    """
    found = list(widths)
    excess = sum(found) + 2 * (len(found) - 1) - width
    while excess > 0:
        cuttable = [place for place, column in enumerate(columns) if column.cut and found[place] > column.narrowest]
        if not cuttable:
            break
        found[max(cuttable, key=found.__getitem__)] -= 1
        excess -= 1
    return found


def _cut(text: str, width: int) -> str:
    """Shortens a text to `width` terminal columns, with `…` at the end if something is cut off."""
    if cell_width(text) <= width:
        return text
    while cell_width(text) > width - 1:
        text = text[:-1]
    return text + "…"


def _text(value: object) -> str:
    """Returns a value as a cell: `-` for none, `yes` or `no` for a truth value, with control characters escaped."""
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return clean(str(value))
