"""The arguments of `map` and `add`: input sources, and the rows that they combine to."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Sequence
from itertools import chain, cycle, islice, product
from math import prod
from typing import NamedTuple

import click

from depalma.ctl.option_values import MAX_TASKS
from depalma.files import whole_files
from depalma.model import saved_text
from depalma.model.map_rows import Row

#: What stands before arguments, and before names of files of arguments; with `+`, linked to the source before.
SEPARATORS = (":::", "::::", ":::+", "::::+")

_NOTHING = "nothing to map over: no argument came, so nothing was submitted"


class Source(NamedTuple):
    """The words after one `:::`, or the lines of one file."""

    values: list[str]
    linked: bool = False


def separator(words: Sequence[str]) -> int:
    """Returns the position of the first `:::` or its like, or the number of words if there is none."""
    return next((at for at, word in enumerate(words) if word in SEPARATORS), len(words))


def sources_of(words: Sequence[str], *, null: bool = False) -> list[Source]:
    """Returns the sources of words that begin with a separator; stdin if there are none. Errors: click.UsageError."""
    if not words and sys.stdin.isatty():
        raise click.UsageError("no arguments: give them after ':::', or one a line on stdin")
    sources: list[Source] = []
    words = words or ("::::", "-")
    while words:
        end = 1 + separator(words[1:])
        mark, given, words = words[0], list(words[1:end]), words[end:]
        lists = [_read(name, null=null) for name in given] if mark.startswith("::::") and given else [given]
        sources += [Source(values, mark.endswith("+")) for values in lists]
    return sources


def arguments_of(ctx: click.Context, words: Sequence[str], *, null: bool = False) -> list[str]:
    """Returns the words after one `:::`, or the lines of all files after one `::::`. Errors: click.UsageError."""
    if any(word in SEPARATORS for word in words[1:]):
        raise click.UsageError("tasks of an open job have one argument each: give one ::: or ::::", ctx)
    arguments = [value for source in sources_of(words, null=null) for value in source.values]
    if not arguments:
        raise click.UsageError(_NOTHING, ctx)
    return arguments


def split_header(sources: Sequence[Source], colsep: re.Pattern[str] | None) -> tuple[Row, list[Source]]:
    """Returns the names of all columns, and the sources without their first values. Errors: click.UsageError."""
    headings: list[str] = []
    for source in sources:
        names = _columns(source.values[:1], colsep)
        # With more or fewer columns, the values of the following sources would get the wrong names.
        for value in source.values[1:] if source is not sources[-1] else ():
            if len(_columns([value], colsep)) != len(names):
                raise click.UsageError(f"--header: {value!r} does not have the columns of {source.values[0]!r}")
        headings += names
    if twice := [name for name, times in Counter(headings).items() if name and times > 1]:
        raise click.UsageError(f"--header: two columns have the name {twice[0]!r}")
    return tuple(headings), [source._replace(values=source.values[1:]) for source in sources]


def _columns(values: Sequence[str], colsep: re.Pattern[str] | None) -> Row:
    """Splits values as GNU parallel does: at `colsep` into trimmed columns, or else at tabs."""
    if colsep is None:
        return tuple(cell for value in values for cell in value.split("\t"))
    return tuple((cell or "").strip(" \t\r\n") for value in values for cell in colsep.split(value))


def rows_of(
    sources: Sequence[Source],
    *,
    link: bool = False,
    colsep: re.Pattern[str] | None = None,
    skip_empty: bool = False,
    has_header: bool = False,
) -> list[Row]:
    """Returns all combinations of the sources; with `link`, their n-th values together. Errors: click.UsageError."""
    if not all(source.values for source in sources):
        if skip_empty:
            return []
        raise click.UsageError(_NOTHING)
    if link:
        longest = max(len(source.values) for source in sources)
        sources = [Source(list(islice(cycle(source.values), longest)), linked=True) for source in sources]
    groups: list[list[list[str]]] = []
    for source in sources:
        if not (source.linked and groups):
            groups.append([])
        groups[-1].append(source.values)
    tables = [list(zip(*group, strict=False)) for group in groups]
    if (total := prod(map(len, tables))) > MAX_TASKS:
        raise click.UsageError(f"the arguments make {total:,} tasks; allowed: {MAX_TASKS:,}")
    rows = tables[0] if len(tables) == 1 else [tuple(chain(*parts)) for parts in product(*tables)]
    if colsep is not None or has_header:
        rows = [_columns(row, colsep) for row in rows]
    if skip_empty:
        rows = [row for row in rows if "".join(row).strip()]
    return rows


def parse_colsep(text: str) -> re.Pattern[str]:
    """Returns the regular expression between columns. Errors: ValueError."""
    if "[[:" in text:
        raise ValueError(f"{text!r}: classes of POSIX are not supported; there are \\s, \\d and \\w")
    try:
        pattern = re.compile(text)
    except re.error as error:
        raise ValueError(f"{text!r} is not a regular expression: {error}") from None
    if pattern.fullmatch(""):
        raise ValueError(f"{text!r} is a regular expression that matches everywhere; a bar is written '\\|'")
    return pattern


def _read(name: str, *, null: bool) -> list[str]:
    """Returns the arguments in a file, or in stdin for `-`: its lines, or with `null` its NUL-terminated parts."""
    data = _bytes_of(name, b"\0" if null else b"\n")
    if null:
        return data.decode("utf-8", "surrogateescape").removesuffix("\0").split("\0") if data else []
    try:
        return saved_text.lines(saved_text.decode(data, _shown(name)))
    except saved_text.BadText as error:
        raise click.UsageError(f"{error} (a list of `find -print0` needs -0, and may have any bytes)") from error


def _bytes_of(name: str, end: bytes) -> bytes:
    """Returns the contents of a file of arguments, each of which ends with `end`. Errors: click.UsageError."""
    try:
        data = whole_files.read_or_stdin(name, whole_files.LIST_BYTES)
    except OSError as error:
        raise click.UsageError(f"{name}: {error.strerror}") from error
    if data.count(end) > MAX_TASKS:  # counted first, as a list takes many times the room
        raise click.UsageError(f"{name}: the file has more than {MAX_TASKS:,} arguments, the limit of a job")
    return data


def _shown(name: str) -> str:
    return "stdin" if name == "-" else name
