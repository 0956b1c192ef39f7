"""What a task of a map gets of its cells: through its command, and through the options that are filled. [pure]"""

from __future__ import annotations

import glob
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache

from depalma.model.jobs import OPTIONS, Columns, JobSpec
from depalma.model.options import parts_of
from depalma.model.submission.map_rows import row_in
from depalma.model.submission.map_template import REPLACEMENT, places_in, unknown_names, values_at, with_values
from depalma.model.submission.typed_commands import template_of, typed_words
from depalma.model.text.amounts import counted

_FILLED = {option.field for option in OPTIONS.values() if option.braces == "filled"}
_OWN = {option.field for option in OPTIONS.values() if option.braces == "own"}
#: These say where a task stands or runs. They are no cells, and only a command has them.
_NO_CELLS = ("{#}", "{%}")
#: The variables of `export -f` hold code, whose braces are the shell's.
_SHELL_FUNCTION = "BASH_FUNC_"
#: By field, the name of each option whose braces count. If several options fill one field, the first decides.
_CHECKED = {
    one.field: (*one.flags, one.keyword)[0] for one in reversed(OPTIONS.values()) if one.kind and one.field not in _OWN
}
#: In these, braces have no other meaning, so `--literal-braces` does not concern them.
_ALWAYS_FILLED = ("each_file", "reads")


def is_map(spec: JobSpec) -> bool:
    """Returns whether a job's tasks are commands with arguments, now or later."""
    is_given_tasks = spec.each_file is not None or any(one.gives_tasks for one in spec.after)
    return spec.kind == "command" and (spec.arguments is not None or spec.open or is_given_tasks)


def used_cells(spec: JobSpec, *, is_named: bool = False) -> list[int]:
    """Returns the positions, from 0, of the cells that the command or an option of a map uses. Errors: TemplateError.

    `{}` uses all cells, unless the rows are `NamedRow`s, which `is_named` says. A command without replacement strings
    ends in `{}`.
    """
    places = [*template_of(spec).places.values(), *_places(spec, places_in_options(spec)).values()]
    return _cells_at(places, _columns(spec).count, is_named=is_named)


def cells_of_options(spec: JobSpec) -> list[int]:
    """Returns the positions of the cells that the options of a stored job use, if its rows have no names."""
    return _cells_at(_places(spec, spec.option_places).values(), _columns(spec).count, is_named=False)


def _cells_at(places: Iterable[re.Match[str]], count: int, *, is_named: bool) -> list[int]:
    positions = {int(place["position"] or 0) for place in places if place[0] not in _NO_CELLS}
    if 0 in positions and not is_named:
        return list(range(count))
    return sorted({one - 1 if one > 0 else count + one for one in positions if 0 < abs(one) <= count})


def places_in_options(spec: JobSpec) -> tuple[str, ...]:
    """Returns the replacement strings, as they were typed, of the options that each task of a map gets filled."""
    texts = [text for field, text in _texts(spec) if field in _FILLED]
    return tuple(_places(spec, texts))


def options_problem(spec: JobSpec) -> str:
    """Returns why a map is refused for a replacement string in an option; empty if all of these can be filled."""
    columns = _columns(spec)
    for field, text in _texts(spec):
        flag = "--input" if field == "each_file" else _CHECKED[field]
        advice = "" if field in _ALWAYS_FILLED else "; with --literal-braces, options keep their braces"
        for typed, place in places_in(text, columns).items():
            if field == "after":
                return f"--input job:…={text}: {typed} is replaced only in local inputs, not in a job's directory"
            if field not in _FILLED:
                return f"{flag}: {typed} is replaced only in the command, --env, --input, --output and --reads{advice}"
            if typed in _NO_CELLS:
                return f"{flag}: {typed} is replaced only in the command{advice}"
            if field == "env" and REPLACEMENT.fullmatch(typed):  # Variables often hold JSON or a format.
                instead = f"pass a value by a shell line such as 'SEED={typed} program'"
                return f"{flag}: {typed} is not replaced in a variable, only a column's name is; {instead}{advice}"
            if abs(int(place["position"] or 0)) > columns.count:
                return f"{flag}: {typed}: the input has only {counted(columns.count, 'column')}{advice}"
        if any(columns.names) and (unknown := unknown_names(text, columns.names)):
            return f"{flag}: no column has the name {{{unknown[0][:100]}}}{advice}"
    return ""


def value_reader(spec: JobSpec) -> Callable[[bytes], dict[str, list[str]]]:
    """Returns the function that gives all that a task learns of its argument, by each replacement string as typed.

    `{#}` is 0 unless the argument holds the number.
    """
    columns, places = spec.columns or Columns(), template_of(spec).places | _places(spec, spec.option_places)

    def values(argument: bytes) -> dict[str, list[str]]:
        row, number = row_in(columns, argument.decode(errors="surrogateescape"))
        return {typed: values_at(place, row, number or 0) for typed, place in places.items() if typed != "{%}"}

    return values


def fills_options(spec: JobSpec) -> bool:
    """Returns whether a job's variables and outputs may differ by task. Those of jobs from 0.7 never do."""
    return bool(spec.option_places) and not (spec.columns and spec.columns.literal_braces)


def own_variable(spec: JobSpec, name: str, value: str, argument: str) -> str:
    """Returns the value that a variable has for one task of a job that `fills_options`."""
    columns = _columns(spec)
    return value if name.startswith(_SHELL_FUNCTION) else with_values(value, columns, row_in(columns, argument)[0])


def own_outputs(spec: JobSpec, argument: str) -> tuple[str, ...]:
    """Returns the outputs of one task of a job that `fills_options`. No character of a cell is a wildcard in them.

    Errors: ValueError if a cell makes one of them a path that is not below the task's directory.
    """
    columns = _columns(spec)
    row, _ = row_in(columns, argument)
    outputs = [with_values(typed, columns, row, glob.escape) for typed in spec.outputs]
    for typed, output in zip(spec.outputs, outputs, strict=True):
        if output.startswith("/") or ".." in output.split("/") or posixpath.normpath(output) == ".":
            raise ValueError(f"--output {typed} gives {output[:200]!r}, which is not below the task's directory")
    return tuple(map(posixpath.normpath, outputs))


def _columns(spec: JobSpec) -> Columns:
    """Returns the columns by which options are read."""
    columns = spec.columns or Columns()
    return Columns(count=columns.count, names=columns.names, in_rows=columns.in_rows)


def _places(spec: JobSpec, texts: Iterable[str]) -> dict[str, re.Match[str]]:
    return _places_by_columns(tuple(texts), _columns(spec))


@lru_cache(maxsize=64)  # Each task of a job asks.
def _places_by_columns(texts: tuple[str, ...], columns: Columns) -> dict[str, re.Match[str]]:
    return {typed: place for text in texts for typed, place in places_in(text, columns).items()}


def _texts(spec: JobSpec) -> Iterator[tuple[str, str]]:
    """Yields each text with a brace that a user has given in an option, after its field."""
    is_literal = spec.columns is not None and spec.columns.literal_braces
    own = {
        "each_file": spec.each_file.paths if spec.each_file else (),
        "env": tuple(value for name, value in spec.env.items() if not name.startswith(_SHELL_FUNCTION)),
        "name": "" if spec.name in " ".join(typed_words(spec)) else spec.name,  # The default is a part of the command.
    }
    for field in _ALWAYS_FILLED if is_literal else _CHECKED:
        parts = parts_of(own.get(field, getattr(spec, field)))
        yield from ((field, part) for part in parts if isinstance(part, str) and "{" in part)
