"""The names of the items of a job, which are the directories of their results (docs/adr/0091). [pure]

`JobSpec.by` is the heading of a column, or a text with replacement strings. Filled with a task's cells, it gives the
task's name, which is one visible directory. Only a task for a file has no `by`, and is named by its path.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache
from typing import NamedTuple

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_rows import NamedRow, Row, row_in
from depalma.model.submission.map_template import REPLACEMENT, filled, unknown_names, with_positions
from depalma.model.text.amounts import counted

MAX_NAME_BYTES = 255
_PLAIN_HEADING = re.compile(r"[^\W\d]\w*")


class Groups(NamedTuple):
    """The rows of a job, gathered by their names."""

    members: dict[str, list[int]]  #: the positions of each name's rows; the names are in the order of their first rows
    #: The columns in which some group disagrees, counted from 0. Each has the positions of two rows that show it.
    mixed: dict[int, tuple[int, int]]


def has_names(spec: JobSpec) -> bool:
    """Returns whether the tasks of a job have names, and not only numbers."""
    return spec.kind == "command" and (bool(spec.by) or spec.each_file is not None)


def name_of(spec: JobSpec, argument: bytes) -> str:
    """Returns the name of the task with this argument, in a job that `has_names`."""
    return _name_of(spec.by, spec.columns or Columns(), argument)


@lru_cache(maxsize=4)  # For reuse, a task, its partner and the earlier task are asked for the same name in turn.
def _name_of(by: str, columns: Columns, argument: bytes) -> str:
    return namer(by, columns)(row_in(columns, argument.decode(errors="surrogateescape"))[0])


@lru_cache(maxsize=16)
def namer(by: str, columns: Columns) -> Callable[[Row], str]:
    """Returns the function that gives a row's name: a relative path, which cannot lead out of its directory.

    Without `by`, the cells are the parts of that path. That names a file by its path, and holds for the jobs of 0.7.
    """
    text = by_text(by, columns)

    def name(row: Row) -> str:
        value = row.name if isinstance(row, NamedRow) else filled(text, row, 0) if by else "/".join(row)
        return _as_directory(value) if by else _as_path(value)

    return name


def by_text(by: str, columns: Columns) -> str:
    """Returns `by` as a text whose replacement strings are positions: `{2}` for the heading of the second column."""
    return f"{{{columns.names.index(by) + 1}}}" if by and by in columns.names else with_positions(by, columns.names)


def _as_directory(value: str) -> str:
    """Returns a name that `*` matches. A leading `-` stays, since it is the sign of a number."""
    return _as_text(("_" + value[1:] if value.startswith(".") else value).replace("/", "_"))


def _as_path(value: str) -> str:
    return "/".join(part for part in _as_text(value).split("/") if part not in ("", ".", ".."))


def _as_text(value: str) -> str:
    return value.encode(errors="surrogateescape").decode(errors="backslashreplace")


def by_problem(by: str, columns: Columns) -> str:
    """Returns why `by` cannot name the rows of these columns; empty if it can."""
    text = by_text(by, columns)
    places = list(REPLACEMENT.finditer(text))
    if unknown := unknown_names(text, ()) or ([] if places else [by]):
        known = ", ".join(repr(name) for name in columns.names[:20] if name)
        others = f"there are {known}" if known else "without a header, write a position such as {1}, or {/.}"
        return f"no column has the name {unknown[0][:100]!r}; {others}"
    for place in places:
        if place[0] in ("{#}", "{%}"):
            return f"{place[0]} is no part of an item, so it cannot name one"
        if abs(int(place["position"] or 0)) > columns.count:
            return f"{place[0]}: the input has only {counted(columns.count, 'column')}"
    return ""


def names_problem(names: Iterable[str]) -> str:
    """Returns why these names cannot be the directories of different tasks; empty if they can."""
    names = list(names)
    for name in names:
        if not name:
            return "an item has an empty name"
        if len(name.encode()) > MAX_NAME_BYTES:
            return f"the name {name[:60]!r}… has more than {MAX_NAME_BYTES} bytes"
        if "\0" in name:
            return f"{name!r} cannot be the name of a directory"
    return clash_problem(names)


def clash_problem(names: Iterable[str]) -> str:
    """Returns which of these directories are the same or lie in each other; empty if none do."""
    taken: dict[str, None] = {}
    for name in names:
        if name in taken:
            return f"two items have the name {name[:MAX_NAME_BYTES]!r}"
        taken[name] = None
    for name in taken:
        parent = name
        while parent := parent.rpartition("/")[0]:
            if parent in taken:
                return f"the results of {name[:MAX_NAME_BYTES]!r} would lie among those of {parent[:MAX_NAME_BYTES]!r}"
    return ""


def default_by(columns: Columns, rows: Sequence[Row], own_paths: Collection[str] = ()) -> str:
    """Returns the `by` of rows for which the user gives none; empty for files, and for rows that must be numbered.

    It joins the first column and each further one that tells more rows apart. Columns without a heading come
    last, since programs write the numbers of rows so. `own_paths` are those at which a task finds its own files.
    """
    if columns.count == 1 and not columns.names and ("{}" in own_paths or "{1}" in own_paths):
        return ""
    places: list[int] = []
    kinds, found = [0] * len(rows), 0  # Rows have the same kind if the chosen columns do not tell them apart.
    for place in sorted(range(columns.count), key=lambda place: not any(columns.names[place : place + 1])):
        numbers: dict[tuple[int, Row], int] = {}
        finer = [
            numbers.setdefault((kind, row[place : place + 1]), len(numbers))
            for kind, row in zip(kinds, rows, strict=True)
        ]
        if len(numbers) > found:
            places, kinds, found = [*places, place], finer, len(numbers)
        if found == len(rows):
            by = "_".join(_string_of(columns, one) for one in places)
            if not names_problem(map(namer(by, columns), rows)):
                return by
            break
    # Tasks with own files always have names. If not even all cells tell them apart, the job is refused.
    return "_".join(_string_of(columns, one) for one in range(columns.count if own_paths else 0))


def _string_of(columns: Columns, place: int) -> str:
    """Returns the replacement string of a column, with its heading if that is a plain word."""
    heading = columns.names[place] if place < len(columns.names) else ""
    return f"{{{heading}}}" if _PLAIN_HEADING.fullmatch(heading) else "{}" if columns.count == 1 else f"{{{place + 1}}}"


def groups_of(by: str, columns: Columns, rows: Sequence[Row]) -> Groups:
    """Gathers the rows for which `by` has the same value. Errors: ValueError if that gives no usable names."""
    if problem := by_problem(by, columns):
        raise ValueError(problem)
    text = by_text(by, columns)
    by_value: dict[str, list[int]] = {}
    mixed: dict[int, tuple[int, int]] = {}
    for position, row in enumerate(rows):
        members = by_value.setdefault(filled(text, row, 0), [])
        members.append(position)
        if row != (first := rows[members[0]]):
            for place in range(columns.count):
                if place not in mixed and row[place : place + 1] != first[place : place + 1]:
                    mixed[place] = members[0], position
    names = list(map(_as_directory, by_value))
    if "" in names:
        raise ValueError(f"row {list(by_value.values())[names.index('')][0] + 1} has no value that can be a name")
    if problem := names_problem(names):
        raise ValueError(problem)
    return Groups(dict(zip(names, by_value.values(), strict=True)), mixed)


def mixed_problem(groups: Groups, columns: Columns, rows: Sequence[Row], place: int) -> str:
    """Returns the message for a task that would use the column `place`, which is one of `groups.mixed`."""
    one, other = groups.mixed[place]
    name = next(name for name, members in groups.members.items() if members[0] == one)
    first, second = ("".join(rows[position][place : place + 1])[:100] for position in (one, other))
    return (
        f"{_string_of(columns, place)} has no single value for the task {name!r}: it is {first!r} in row {one + 1}, "
        f"and {second!r} in row {other + 1}"
    )
