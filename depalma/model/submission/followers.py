"""The items of a job that follows another, and the partners of items in other jobs (docs/adr/0093). [pure]"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from itertools import filterfalse
from typing import NamedTuple

from msgspec.structs import replace

from depalma.model.jobs import Columns, EachFile, JobSpec
from depalma.model.submission.cells import used_cells
from depalma.model.submission.item_names import by_problem, by_text, groups_of, mixed_problem
from depalma.model.submission.map_rows import NamedRow, Row
from depalma.model.submission.map_template import REPLACEMENT, unknown_names
from depalma.model.submission.typed_commands import typed_words

#: The `each_file` of a job whose items are those of another.
FOLLOWS = EachFile(paths=())
_NAMED_ITEMS = 5
_GIVE_BY = "to pair different sheets, give both a `by`, such as the column of the samples"


class Items(NamedTuple):
    """The items of a job whose tasks have names."""

    label: str  #: how messages name the job
    spec: JobSpec
    rows: Sequence[NamedRow]
    examples: Mapping[int, str] = {}  #: for messages, a group that disagrees in a mixed column, if one is known

    @property
    def columns(self) -> Columns:
        """The columns of the rows."""
        return self.spec.columns or Columns()


def as_follower(spec: JobSpec, giver: JobSpec) -> JobSpec:
    """Returns the spec of a job that is to get its items from another. Errors: ValueError for an unknown column."""
    literal_braces = bool(spec.columns and spec.columns.literal_braces)
    columns = replace(giver.columns or Columns(), in_rows=True, literal_braces=literal_braces, appends=False)
    if spec.by and (problem := by_problem(spec.by, columns)):
        raise ValueError(f"by: {problem}")
    for word in typed_words(spec) if columns.names and not literal_braces else ():
        for name in unknown_names(word, columns.names):
            raise ValueError(by_problem(f"{{{name}}}", columns))
    by = spec.by or (giver.by if _has_only_headings(giver.by, columns) else "")
    columns = replace(columns, has_default_by=columns.has_default_by and not spec.by)
    return replace(spec, each_file=FOLLOWS, columns=columns, by=by)


def items_of_follower(label: str, spec: JobSpec, giver: Items) -> Items:
    """Returns the items that a follower gets: those of its giver, or with another `by` their groups.

    Errors: ValueError if they have no usable names, or a task would use a cell in which its group disagrees.
    """
    columns, rows = giver.columns, giver.rows
    regroups = bool(spec.by) and not (spec.by == giver.spec.by and _has_only_headings(spec.by, columns))
    used = used_cells(spec, is_named=True)
    if lost := set(columns.mixed).intersection([*used, *(_columns_of(spec.by, columns) if regroups else ())]):
        heading, example = _heading(columns, min(lost)), giver.examples.get(min(lost), "")
        raise ValueError(f"{heading} has no single value in the groups of {giver.label}{example}")
    mixed, examples = set(columns.mixed), dict(giver.examples)
    if regroups:
        groups = groups_of(spec.by, columns, rows)
        for place in filter(groups.mixed.__contains__, used):
            raise ValueError(f"{mixed_problem(groups, columns, rows, place)} of {giver.label}")
        mixed.update(groups.mixed)
        for place, pair in groups.mixed.items():
            examples[place] = f": {' and '.join(_cell_of(rows[one], place) for one in pair)}"
        rows = [
            NamedRow(("" if place in mixed else cell for place, cell in enumerate(rows[members[0]])), name)
            for name, members in groups.members.items()
        ]
    own = replace(spec.columns or Columns(), mixed=tuple(sorted(mixed)))
    return Items(label, replace(spec, columns=own, count=len(rows)), rows, examples)


def mixed_use_problem(spec: JobSpec) -> str:
    """Returns why a job that has its groups already, as a copy does, uses a cell that they lack; empty if none."""
    columns = spec.columns or Columns()
    used = used_cells(spec, is_named=spec.each_file == FOLLOWS) if columns.mixed and spec.arguments else ()
    lost = next(filter(columns.mixed.__contains__, used), None)
    return "" if lost is None else f"{_heading(columns, lost)} has no single value in the groups of this job's items"


def partners(own: Items, other: Items, *, takes_all: bool) -> tuple[list[int], bool]:
    """Returns the `positions` and `is_shared` of a `PairTable`.

    Errors: ValueError for a task without a partner, and with `takes_all` for an item that is nobody's partner; also
    for different sheets, unless the user has chosen the `by` of both.
    """
    _check_same_sheet(own, other)
    by, is_shared = own.spec.by, False
    are_named_alike = by == other.spec.by and _has_only_headings(by, own.columns)  # The names need not be made again.
    if not are_named_alike and _can_name(own, other):
        named, groups = own, groups_of(by, other.columns, other.rows).members
    elif not are_named_alike and _has_only_headings(other.spec.by, other.columns) and _can_name(other, own):
        named, groups, is_shared = other, groups_of(other.spec.by, own.columns, own.rows).members, True
    else:
        named, groups = own, {row.name: [position] for position, row in enumerate(other.rows)}
    positions = [-1] * len((own if is_shared else other).rows)
    without_members = []
    for position, row in enumerate(named.rows):
        for member in groups.get(row.name, ()):
            positions[member] = position
        if row.name not in groups:
            without_members.append(row.name)
    rows = (own if is_shared else other).rows
    without_group = [row.name for row, position in zip(rows, positions, strict=True) if position < 0]
    alone, left_out = (without_group, without_members) if is_shared else (without_members, without_group)
    if alone:
        others = f"{_some(left_out)} instead" if left_out else _some([row.name for row in other.rows])
        raise ValueError(f"there is no partner for {_some(alone)} in {other.label}, which has {others}")
    if left_out and takes_all:
        raise ValueError(f"{other.label} also has {_some(left_out)}, which no task would take")
    finer, coarser = (own, other) if is_shared else (other, own)
    for heading in _columns_to_compare(own, other, coarser.spec.by):
        at, there = finer.columns.names.index(heading), coarser.columns.names.index(heading)
        for row, position in zip(finer.rows, positions, strict=True):
            if position >= 0 and _differ(row[at : at + 1], (partner := coarser.rows[position])[there : there + 1]):
                cells = f"{_cell_of(row, at)} in {finer.label}, but {_cell_of(partner, there)} in {coarser.label}"
                is_default = own.columns.has_default_by or other.columns.has_default_by
                raise ValueError(f"partners differ in {{{heading}}}: {cells}" + f"; {_GIVE_BY}" * is_default)
    return positions, is_shared


def _check_same_sheet(own: Items, other: Items) -> None:
    """Refuses a default name, which may be the number of a row, if each job has a column that the other lacks."""
    if own.columns.has_default_by or other.columns.has_default_by:
        ours, theirs = ([*filter(None, one.columns.names)] for one in (own, other))
        only = (filterfalse(({*ours} & {*theirs}).__contains__, one) for one in (ours, theirs))
        for first, second in zip(*only, strict=False):
            raise ValueError(f"{other.label} has no {{{first}}}, and {own.label} has no {{{second}}}; {_GIVE_BY}")


def _columns_to_compare(own: Items, other: Items, by: str) -> list[str]:
    """Returns the headings in which partners must agree: all beside a default name, and else those of `by`.

    The latter may differ although the names are equal, as with `WT/KO` and `WT_KO`.
    """
    ours, theirs = (
        [name for at, name in enumerate(one.columns.names) if name and at not in one.columns.mixed]
        for one in (own, other)
    )
    takes_all = own.columns.has_default_by or other.columns.has_default_by
    return [name for name in filter({*theirs}.__contains__, ours) if takes_all or name == by or f"{{{name}}}" in by]


def _differ(one: Row, other: Row) -> bool:
    """Compares cells, apart from the leading `/` or `..` that a cell loses in a job that sends its file."""
    return one != other and len({posixpath.normpath("/./" + "".join(cell)) for cell in (one, other)}) > 1


def _cell_of(row: NamedRow, place: int) -> str:
    return f"{row.name!r} has {''.join(row[place : place + 1])[:100]!r}"


def _can_name(naming: Items, named: Items) -> bool:
    """Returns whether the `by` of one job says what it would call each item of another."""
    by, columns = naming.spec.by, named.columns
    if not by or by_problem(by, columns) or set(_columns_of(by, columns)).intersection(columns.mixed):
        return False
    if _has_only_headings(by, naming.columns):
        return True
    # Elsewhere, `{}` and positions mean the job's own source. In a follower they mean the items that it follows.
    has_same_columns = (columns.count, columns.names) == (naming.columns.count, naming.columns.names)
    has_positions = any(place["position"] for place in REPLACEMENT.finditer(by))
    return naming.spec.each_file == FOLLOWS and (has_same_columns or not has_positions)


def _has_only_headings(by: str, columns: Columns) -> bool:
    """Returns whether `by` means the same in any job that has its columns."""
    return bool(by) and (by in columns.names or not REPLACEMENT.search(by))


def _columns_of(by: str, columns: Columns) -> list[int]:
    """Returns the columns, from 0, that `by` names."""
    numbers = [int(place["position"] or 0) for place in REPLACEMENT.finditer(by_text(by, columns))]
    return [number - 1 if number > 0 else columns.count + number for number in numbers if number]


def _heading(columns: Columns, place: int) -> str:
    return f"{{{''.join(columns.names[place : place + 1]) or place + 1}}}"


def _some(names: Sequence[str]) -> str:
    more = len(names) - _NAMED_ITEMS
    return ", ".join(map(repr, names[:_NAMED_ITEMS])) + (f" and {more:,} more" if more > 0 else "")
