"""From lists, a sheet or local files to the items of a job: the same for `map`, a graph's step and Python."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, cycle, islice, product
from math import prod
from typing import Any, NamedTuple

from msgspec.structs import replace

from depalma.client.submission.job_inputs import is_several, split_own_inputs
from depalma.client.submission.tables import BadItems, Table, check_header, from_csv, listed
from depalma.common.files.globs import means_all_files
from depalma.model.data.each_file import MAX_FILES
from depalma.model.jobs import MAX_TASKS, Columns
from depalma.model.submission import item_names
from depalma.model.submission.map_rows import Row, argument_of
from depalma.model.submission.map_template import (
    REPLACEMENT,
    Template,
    count_places,
    refuse_own_arguments,
    texts_in_braces,
    unknown_names,
    with_positions,
)
from depalma.model.text import saved_text

NOTHING = "nothing to map over: no argument came, so nothing was submitted"
#: The options that say where items and local files are. Braces in them are mere text.
_SOURCES = ("csv", "files", "arguments", "each_file", "inputs", "stdin", "log")


class Texts(NamedTuple):
    """The texts of a job that may use the cells of its items, as they were typed."""

    words: Sequence[str]  #: of the command
    is_line: bool
    literal_braces: bool
    by: str
    own_inputs: list[str]  #: such as `{reads}` and `{}={/}`
    others: list[str]  #: of the other options
    has_ports: bool  #: so `{port}` names no column
    variables: Sequence[str] = ()  #: of `env`; they are among `others` too

    def with_names(self) -> str:
        """Returns all texts together in which braces may name a column."""
        text = " ".join(() if self.literal_braces else (*self.words, *self.others))
        return " ".join([text.replace("{port}", "") if self.has_ports else text, *self.own_inputs, self.by_in_braces()])

    def by_in_braces(self) -> str:
        """Returns `by` with braces around the bare name of a column."""
        return f"{{{self.by}}}" if self.by and "{" not in self.by else self.by


def texts_of(words: Sequence[str], options: Mapping[str, Any], *, is_line: bool = False) -> Texts:
    """Returns the texts of a command with these options, which have the keywords of Python. Errors: ValueError."""
    others = list(_texts_in([value for name, value in options.items() if name not in (*_SOURCES, "by")]))
    own_inputs = split_own_inputs(options.get("inputs"))[0]
    if finds_local_files(options.get("each_file")):
        own_inputs = list(dict.fromkeys(["{}", *own_inputs]))
    literal_braces, has_ports = bool(options.get("literal_braces")), bool(options.get("ports"))
    variables = () if literal_braces else list(_texts_in(options.get("env")))
    return Texts(words, is_line, literal_braces, options.get("by") or "", own_inputs, others, has_ports, variables)


def _texts_in(value: object) -> Iterator[str]:
    if isinstance(value, str) and "{" in value:
        yield value
    elif isinstance(value, Mapping) or is_several(value):
        for part in value.values() if isinstance(value, Mapping) else value:  # type: ignore[attr-defined]
            yield from _texts_in(part)


def finds_local_files(each_file: object) -> bool:
    """Returns whether the option `each_file` is a pattern of this machine, and not of a job or a data set."""
    is_text = isinstance(each_file, str) and bool(each_file) and not each_file.startswith(("job:", "data:"))
    return is_text or isinstance(each_file, os.PathLike)


def local_files(pattern: str) -> Table:
    """Returns the files and directories that a shell would give for a pattern, sorted. Errors: BadItems."""
    import glob

    matching = glob.iglob(os.path.expanduser(pattern), recursive=True)
    paths = sorted(set(islice(filter(os.path.isfile if means_all_files(pattern) else None, matching), MAX_FILES + 1)))
    if not 0 < len(paths) <= MAX_FILES:
        found = f"more than {MAX_FILES:,} files match" if paths else f"nothing matches in {os.getcwd()}"
        if re.search(r"\{.*\}", pattern) and not paths:
            found += ", and its braces stand for no parameter of a graph, so they are mere text"
        raise BadItems(f"{pattern}: {found}; files in the cluster are written job:NAME/GLOB or data:NAME/GLOB")
    return Table([(path,) for path in paths])


def sheet_of(data: bytes, file: str, texts: Texts, lists: Sequence[Table]) -> Table:
    """Returns the table in the bytes of a CSV file, which is to be combined with `lists`. Errors: BadItems."""
    wanted = {*texts_in_braces(texts.with_names())} - {name for table in lists for name in table.names}
    try:
        return from_csv(saved_text.decode(data, file), file, wanted)
    except saved_text.BadText as error:
        raise BadItems(f"{error} (spreadsheets call that CSV UTF-8)") from error


def header_note(sheet: Table, texts: Texts) -> str:
    """Returns which row of a sheet was taken for its header, if no name in the texts confirms that; else nothing."""
    if not sheet.names or {*sheet.names} & {*texts_in_braces(texts.with_names())}:
        return ""
    return f"{sheet.header_at} is taken as the header, and gets no task: {listed(sheet.names)}"


def combined(tables: Sequence[Table], texts: Texts, *, link: bool = False, skip_empty: bool = False) -> Table:
    """Returns all combinations of the tables' rows; with `link`, their n-th rows together. Errors: BadItems."""
    headings = _headings_of(tables, texts)
    if not all(table.rows for table in tables):
        if skip_empty:
            return Table([], headings)
        raise BadItems(NOTHING)
    if link:
        longest = max(len(table.rows) for table in tables)
        tables = [Table(list(islice(cycle(table.rows), longest)), linked=True) for table in tables]
    groups: list[list[Row]] = []
    for table in tables:
        if table.linked and groups:
            groups[-1] = [left + right for left, right in zip(groups[-1], table.rows, strict=False)]
        else:
            groups.append(table.rows)
    if (total := prod(map(len, groups))) > MAX_TASKS:
        raise BadItems(f"the arguments make {total:,} tasks; allowed: {MAX_TASKS:,}")
    rows = groups[0] if len(groups) == 1 else [tuple(chain(*parts)) for parts in product(*groups)]
    return Table([row for row in rows if "".join(row).strip()] if skip_empty else rows, headings)


def _headings_of(tables: Sequence[Table], texts: Texts) -> Row:
    """Returns the names of the columns of all tables. Refuses one that stands twice, or that only the texts have."""
    if not any(table.names for table in tables):
        return ()
    headings = tuple(name for table in tables for name in table.names or ("",) * _width(table))
    if twice := [name for name, times in Counter(headings).items() if name and times > 1]:
        places = dict.fromkeys(table.header_at for table in tables if twice[0] in table.names)
        raise BadItems(f"{' and '.join(places)}: two columns have the name {twice[0]!r}")
    for name in unknown_names(texts.with_names(), headings):
        found = "; ".join(f"{table.header_at} has {listed(table.names)}" for table in tables if table.names)
        advice = f'If the braces are meant for the program, write {{ {name}}} or {{""{name}}}'
        if any(name in re.split(r'\s*[,;"]\s*', heading) for heading in headings):
            advice = "Read the table with --csv FILE"
        elif name == texts.by:
            raise BadItems(f"by: no column has the name {name!r}: {found}")
        raise BadItems(f"{{{name}}}: no column has this name: {found}. {advice}")
    return headings


def _width(table: Table) -> int:
    return len(table.rows[0]) if table.rows else 0


class Items(NamedTuple):
    """What a job has a task for. Items are numbered from 1."""

    template: Template
    columns: Columns
    by: str  #: for the spec; empty if the items are only numbered
    rows: list[Row]  #: as the tasks get them
    local_rows: list[Row]  #: the same with the paths that own files have on this machine

    def arguments(self, numbers: Iterable[int], copies: int = 1) -> list[str]:
        """Returns the argument of each task of these items, each of which runs on `copies` hosts."""
        is_numbered = self.template.is_numbered
        once = (argument_of(self.columns, self.rows[one - 1], one if is_numbered else None) for one in numbers)
        return [argument for argument in once for _ in range(copies)]


def items_of(table: Table, texts: Texts, *, may_have_names: bool = True) -> Items:
    """Returns the items for the rows of a table: one for each, or for each value of `texts.by`. Errors: ValueError.

    Without `may_have_names`, as when tasks are added later or a row has several, the items are only numbered.
    """
    names = tuple(heading.encode(errors="replace").decode() for heading in table.names)  # A spec holds only UTF-8.
    check_header(names)
    rows = table.rows
    columns = Columns(count=max(map(len, rows), default=1), names=names, literal_braces=texts.literal_braces)
    # After a `by` for a sheet, users take `{}` for the name, as in a follower, and would get all cells.
    names_sheet = bool(texts.by) and len(names) > 1
    columns = replace(columns, appends=not (names_sheet or any(count_places(one, columns) for one in texts.variables)))
    template = Template(texts.words, columns, is_line=texts.is_line)
    if texts.is_line:
        refuse_own_arguments(texts.words[0])
    for place in template.places.values() if names_sheet else ():
        if not place["position"] and place[0] not in ("{#}", "{%}"):
            raise BadItems(f"{place[0]} would stand for all cells of a row; beside csv and by, name the column")
    if texts.by and not may_have_names:
        raise BadItems("by: the tasks of an open job, of --halt and of a job over several hosts have only numbers")
    if texts.by:
        columns, rows = _grouped(columns, rows, texts, template)
    in_task = _as_tasks_find_them(rows, columns, texts.own_inputs)
    by, own_paths = texts.by, [entry.split("=", 1)[-1] for entry in texts.own_inputs]
    if not by and may_have_names and len(rows) <= MAX_FILES:
        by = item_names.default_by(columns, in_task, own_paths)
        columns = replace(columns, has_default_by=any(names))
    return Items(template, replace(columns, in_rows=columns.count > 1 or template.is_numbered), by, in_task, rows)


def _grouped(columns: Columns, rows: list[Row], texts: Texts, template: Template) -> tuple[Columns, list[Row]]:
    """Returns one row for each value of `texts.by`, with the cells in which groups agree. Errors: BadItems."""
    try:
        groups = item_names.groups_of(texts.by, columns, rows)
    except ValueError as error:
        raise BadItems(f"by: {error}") from error
    if len(groups.members) > MAX_FILES:
        raise BadItems(f"by: there are {len(groups.members):,} values; at most {MAX_FILES:,} tasks can have names")
    options = " ".join([texts.by_in_braces(), *texts.own_inputs, *texts.others])
    used = [*template.places.values(), *REPLACEMENT.finditer(with_positions(options, columns.names))]
    positions = {int(place["position"] or 0) for place in used if place[0] not in ("{#}", "{%}")}
    for place in groups.mixed:
        if positions & {0, place + 1, place - columns.count}:
            advice = "use only columns in which its rows agree, or gather them in a next step with --after-each"
            raise BadItems(f"by: {item_names.mixed_problem(groups, columns, rows, place)}; {advice}")
    firsts = (rows[members[0]] for members in groups.members.values())
    agreed = [tuple("" if place in groups.mixed else cell for place, cell in enumerate(row)) for row in firsts]
    return replace(columns, mixed=tuple(sorted(groups.mixed))), agreed


def _as_tasks_find_them(rows: list[Row], columns: Columns, own_inputs: Sequence[str]) -> list[Row]:
    """Takes a leading `/` and `..` from the cells with which the paths of inputs begin, unless these are renamed.

    A task finds its files below the directory in which it starts, and the command's `{reads}` is to lead there.
    """
    starts = [REPLACEMENT.match(with_positions(entry, columns.names)) for entry in own_inputs if "=" not in entry]
    positions = {int(one["position"] or 1) for one in starts if one and one["part"] in (None, ".", "//")}
    places = {one - 1 if one > 0 else columns.count + one for one in positions}
    if not places:
        return rows
    return [tuple(_inside(cell) if place in places else cell for place, cell in enumerate(row)) for row in rows]


def _inside(path: str) -> str:
    if not path.startswith("/") and ".." not in path.split("/"):
        return path
    parts = [part for part in os.path.normpath(path).split("/") if part not in ("", "..")]
    return "/".join(parts) + "/" * path.endswith("/") if parts else path
