"""Finds the named parameters of a task in its command and its argument: `--lr {1}` makes `lr`. [pure]

- `--lr 1`, `--lr=1`, `lr=1` and `LR=1` make `lr`. After a single dash, only a number is a value.
- An option without a value is `true`. Several values of one option are joined: `--lr 1 2` makes `1 2`.
- `--lr $RATE` makes none, since only the task's shell knows the value. Nor does `echo loss=5`, which is a report.
- A Python call with `lr=0.1`, `{"lr": 0.1}` or `Config(lr=0.1)` makes `lr`.
- The names of a header win over those of options.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import takewhile
from typing import NamedTuple

from msgspec import Struct

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.cells import cells_of_options
from depalma.model.submission.map_rows import ENTRY, NamedRow, entries_in, row_in
from depalma.model.submission.map_template import Template, TemplateError, count_places
from depalma.model.submission.typed_commands import ONE_VALUE, template_of, typed_words

#: The name of a task's only value, if nothing else names it. Several such values are `_1`, `_2` and so on.
UNNAMED = "argument"
#: Stands before the name of a column that neither command nor option uses. It tells tasks apart, but has not run.
_UNUSED = "unused."
#: The value of an option that has none.
SWITCHED_ON = "true"
#: Ends a text that was shortened.
_CUT = "…"
#: A longer shell line is a program rather than a call, and a master would take too long to split it.
_MAX_LINE_CHARACTERS = 20_000
_SHELLS = ("sh", "bash", "dash", "zsh")
_OPERATORS = "();<>|&\n"
_REPORTS = re.compile(r"(?:>& ?|/fd/)3\b|DEPALMA_REPORT_FD")
_QUOTED_OR_COMMENT = re.compile(r"""(?P<quoted>\\.|'[^']*'?|"(?:\\.|[^\\"])*"?)|(?<!\S)#[^\n]*""", re.DOTALL)
#: While a command is split, the name of a task's variable stands between two NULs, which no command can contain.
_REFERENCE = re.compile(r"\0(\w+)\0")
_FIRST_COLUMN = "\0_1\0"
_NAME = r"[^\W\d][\w./-]*"
_OPTION = re.compile(rf"(--?)({_NAME})")
#: `--lr=1`, `lr=1`, and Hydra's `+lr=1`.
_SETTING = re.compile(rf"(?:--?|\+\+?)?({_NAME})=(?!=)(.*)", re.DOTALL)
_NUMBER = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
#: A word with a dash that is no negative value, such as `-1,1`, `-inf` or `-{1}`.
_NEXT_OPTION = re.compile(r"-(?![0-9.\0]|inf$)")
#: The name of a variable with a column, or with a part of it: `_2`, `_2_stem`, `_last1`.
_FROM_COLUMN = re.compile(r"_(last)?([0-9]{1,6})(?:_noext|_base|_dir|_stem)?")
_CALL_TOKEN = re.compile(r"""'(?:\\.|[^\\'])*'?|"(?:\\.|[^\\"])*"?|, |[\w.]+|.""", re.DOTALL)
#: `lr=0.1` in a call, or `'lr': 0.1` in a dictionary.
_KEYWORD = re.compile(r"(?:(\w+)=|'([^'\\]+)': )(.*)", re.DOTALL)
#: A dictionary, or an object with its attributes.
_RECORD = re.compile(r"(?:\{|[\w.<>]+\()(.*?)[)}]?", re.DOTALL)


class _Parameter(Struct, frozen=True, gc=False):
    place: int  #: among the words of the command; 0 if no option names it
    name: str
    value: str


class _Option(NamedTuple):
    place: int
    name: str
    value: str  #: may contain references to the task's variables
    needs_number: bool = False  #: after one dash, only a number is surely a value: see `python -u train.py`
    further: tuple[str, ...] = ()  #: the next words, which belong to the value if the task makes numbers of them


class _Options(NamedTuple):
    """What the text of a command tells about the parameters of its tasks."""

    varying: list[tuple[_Option, set[str]]]  #: each with the variables that it uses
    constants: list[_Parameter]
    variables: frozenset[str]  #: all that the command uses


class _Shape(NamedTuple):
    """What the rows of a command have in common if they have equally many cells."""

    options: _Options
    headings: dict[str, str]  #: by the variable of the column
    names: dict[str, str]  #: of all columns that have a value, unless an option names them


def parameters_and_name(spec: JobSpec, argument: str) -> tuple[dict[str, str], str]:
    """Returns the parameters of a task by name, as texts, and its `named_argument`.

    Every value of the task's own is in one of the parameters. `argument` is the task's as text: for a function, what
    stood between the brackets of the call. It may be empty, or shortened with `…`. No input is an error.
    """
    if spec.kind == "function":
        return _by_name([_Parameter(0, name, value) for name, value in _of_call(argument)]), argument
    own, constants = _of_command(spec, argument)
    parameters = _by_name(own)
    if spec.columns is not None and (spec.columns.in_rows or spec.columns.names):
        text = " ".join([f"{name}={shlex.quote(value)}" for name, value in parameters.items()])
        argument = f"{text} {_CUT}" if argument.endswith(_CUT) and _CUT not in text else text
    return _by_name([*own, *constants]) if constants else parameters, argument


def named_argument(spec: JobSpec, argument: str) -> str:
    """Returns the argument of a command's task for people: `lr=0.1 wd=0` for `_1=0.1 _2=0`. Others stay as they are."""
    return parameters_and_name(spec, argument)[1]


def edited_argument(spec: JobSpec, argument: str, edit: Callable[[str, Iterable[str]], str]) -> str:
    """Returns the argument of a command's task with `edit(value, names)` in place of each value.

    The names are the heading of the value's column, and those of all options that take the column or a part of it.
    """
    columns = spec.columns or ONE_VALUE
    row, _ = row_in(columns, argument)
    width = len(row)
    names = {f"_{place}": [heading] for place, heading in enumerate(columns.names, 1)}
    for option, used in _options_of(spec, width, is_named=isinstance(row, NamedRow)).varying:
        for variable in used:
            names.setdefault(_column_of(variable, width), []).append(option.name)
    if not columns.in_rows:
        return edit(argument, names.get("_1", ()))
    entries = entries_in(argument)

    def entry(match: re.Match[str]) -> str:
        """Returns one `_1=value` of the row with its value edited; unchanged text keeps its quoting."""
        value = entries[match[1]]
        edited = edit(value, names.get(_column_of(match[1], width), ()))
        return match[0] if edited == value else f"{match[1]}={shlex.quote(edited)}"

    return ENTRY.sub(entry, argument)


def _column_of(variable: str, width: int) -> str:
    """Returns the variable of the column from which a variable is derived: `_2` for `_2_stem`."""
    match = _FROM_COLUMN.fullmatch(variable)
    if match is None:
        return variable
    return f"_{width + 1 - int(match[2]) if match[1] else match[2]}"


def _by_name(parameters: Sequence[_Parameter]) -> dict[str, str]:
    """Returns the parameters as a dictionary.

    A name that has different values gets all of them, in the command's order, since only the program knows which count.
    """
    if len(plain := {one.name: one.value for one in parameters}) == len(parameters):
        return plain
    values: dict[str, list[str]] = {parameter.name: [] for parameter in parameters}
    for one in sorted(parameters, key=lambda parameter: parameter.place):
        values[one.name].append(one.value)
    return {name: " ".join(given) if len(set(given)) > 1 else given[0] for name, given in values.items()}


def _of_command(spec: JobSpec, argument: str) -> tuple[list[_Parameter], list[_Parameter]]:
    """Returns the parameters of a command's task: its own, and those that are the same in the whole job.

    A column is named by its heading, or else by the option that takes it, or else by its position.
    """
    layout = spec.columns or ONE_VALUE
    row, number = row_in(layout, argument) if argument else ((), None)
    is_named = isinstance(row, NamedRow)  # The cells have then counted in the job that this one follows.
    is_cut = argument.endswith(_CUT)  # The row may have more columns then, so its last one is unknown.
    (options, constants, referred), headings, names = _shape(
        spec.argv, spec.line, layout, spec.option_places, len(row), is_named=is_named, is_cut=is_cut
    )
    variables = {f"_{place}": value for place, value in enumerate(row, 1)}
    if options and (row or is_named) and not is_cut and not referred <= variables.keys():
        variables |= template_of(spec).variables(row, number or 0)
        if number is None:
            variables.pop("_seq", None)
    own = [_Parameter(0, names[column], variables[column]) for column in headings]
    named = set(headings)
    for written, used_as_written in options:
        option = _with_further_numbers(written, variables) if written.further else written
        used = used_as_written if option is written else set(_REFERENCE.findall(option.value))
        if not used:
            constants = [*constants, _Parameter(option.place, option.name, option.value)]
            continue
        whole = _REFERENCE.fullmatch(option.value)
        # `--out runs/{1}` says nothing new beside `--lr {1}`, and a heading wins over the name of an option.
        if not used <= variables.keys() or used <= (headings.keys() if whole or option != written else named):
            continue
        value = variables[whole[1]] if whole else _REFERENCE.sub(lambda match: variables[match[1]], option.value)
        if not option.needs_number or _NUMBER.fullmatch(value):
            own.append(_Parameter(option.place, option.name, value))
            named |= used
    own += [_Parameter(0, name, variables[column]) for column, name in names.items() if column not in named]
    return own, constants


@lru_cache(maxsize=256)
def _shape(
    argv: tuple[str, ...], line: str, layout: Columns, in_options: tuple[str, ...], cells: int, *, is_named: bool,
    is_cut: bool,
) -> _Shape:  # fmt: skip
    spec = JobSpec(kind="command", argv=argv, line=line, columns=layout, option_places=in_options)
    # The task of a group has no value in the mixed columns.
    columns = {f"_{place + 1}": place for place in range(cells) if place not in layout.mixed}
    headings = {column: name for column, place in columns.items() for name in layout.names[place : place + 1] if name}
    width = min(layout.count, cells + 1) if is_cut else cells
    options = _options_of(spec, width, is_named=is_named)
    referred = options.variables
    may_use_any = is_named or not referred or (is_cut and any(variable.startswith("_last") for variable in referred))
    unused = set() if may_use_any else set(columns) - {_column_of(variable, width) for variable in referred}
    if unused and in_options:
        unused -= {f"_{position + 1}" for position in cells_of_options(spec)}
    names = {column: headings.get(column, column if len(columns) > 1 else UNNAMED) for column in columns}
    return _Shape(options, headings, names | {column: _UNUSED + names[column] for column in unused})


def _with_further_numbers(option: _Option, variables: dict[str, str]) -> _Option:
    """Returns the option with the numbers that follow its value joined to that value.

    So `--layers 64 {1}` gets the one value `64 {1}`, provided that the task's column is a number.
    """

    def is_number(word: str) -> bool:
        # A variable that was cut off counts as a number, so that half of a list is never shown as the whole.
        filled = _REFERENCE.sub(lambda match: variables.get(match[1], "0").removesuffix(_CUT), word)
        return all(map(_NUMBER.fullmatch, filled.split(" ")))

    numbers = list(takewhile(is_number, (option.value, *option.further)))
    return option._replace(value=" ".join(numbers), needs_number=False) if len(numbers) > 1 else option


def _may_be_number(word: str) -> bool:
    """Returns whether a word is a number, if the task's variables in it are numbers."""
    return bool(_NUMBER.fullmatch(_REFERENCE.sub("0", word)))


def _options_of(spec: JobSpec, width: int, *, is_named: bool) -> _Options:
    """Returns the options of a command whose task has so many values."""
    return _options(typed_words(spec), spec.columns or ONE_VALUE, width, is_line=bool(spec.line), is_named=is_named)


@lru_cache(maxsize=256)
def _options(typed: tuple[str, ...], columns: Columns, width: int, *, is_line: bool, is_named: bool) -> _Options:
    if is_line and len(typed[0]) > _MAX_LINE_CHARACTERS:
        return _Options([], [], frozenset())
    marked = list(typed)
    row = NamedRow(("",) * width) if is_named else ("",) * (width or 1)
    if width or any(count_places(word, columns) for word in typed):
        with suppress(TemplateError):  # In a job that is no map, the braces may be mere text.
            marked = Template(typed, columns, is_line=is_line).marked(row, "\0")
    command = ["sh", "-c", *marked] if is_line else marked
    words, is_shell_line = _words(command)
    if is_shell_line and _REPORTS.search(command[2]):
        words = list(_without_printed_values(words))
    varying, constants = [], []
    for option in _options_among(words):
        if is_shell_line and re.search("[$`]", option.value):  # Only the task's shell knew this value.
            continue
        if (used := set(_REFERENCE.findall(option.value))) or option.further:
            varying.append((option, used))
        elif not option.needs_number or _NUMBER.fullmatch(option.value):
            constants.append(_Parameter(option.place, option.name, option.value))
    # An option that takes a value as it is has the first claim to name it.
    varying.sort(key=lambda pair: not _REFERENCE.fullmatch(pair[0].value))
    return _Options(varying, constants, frozenset(_REFERENCE.findall(" ".join(marked))))


def _words(argv: list[str]) -> tuple[list[str], bool]:
    """Returns the words of a command, also those in the line of a shell that it starts, and whether it starts one."""
    is_shell = len(argv) > 2 and posixpath.basename(argv[0]) in _SHELLS
    if is_shell and argv[1] == "-s":  # The script comes from stdin, and the next word is its first argument.
        return argv[2:], False
    if not (is_shell and argv[1] in ("-c", "-lc", "-ec")):
        return argv, False
    line, further = argv[2], argv[4:]
    if len(line) > _MAX_LINE_CHARACTERS:
        return [], True
    if further == [_FIRST_COLUMN]:
        line = line.replace("$1", _FIRST_COLUMN)
    line = _QUOTED_OR_COMMENT.sub(lambda match: match["quoted"] or "", line)
    line = re.sub(r"\\\n|(?<= )[0-9](?=>)", "", line)  # continuations, and the 2 of `2>`
    lexer = shlex.shlex(line, posix=True, punctuation_chars=_OPERATORS)
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t", True, ""
    try:
        return [*lexer, ";", *further], True
    except ValueError:  # The shell has forms of quoting that `shlex` lacks. The task's values then have no names.
        return [], True


def _without_printed_values(words: Iterable[str]) -> Iterator[str]:
    """Yields the words of a shell line without the `name=value` words that `echo` or `printf` prints.

    In `echo loss=5 >&3` the task reports a result, which must not be taken for one of its parameters.
    """
    is_printed = False
    for word in words:
        if word in ("echo", "printf"):
            is_printed = True
        elif word and not word.strip(_OPERATORS) and ">" not in word:
            is_printed = False
        if not is_printed or word.startswith("-") or not _SETTING.fullmatch(word):
            yield word


def _options_among(words: Sequence[str]) -> Iterator[_Option]:
    """Yields the options (`--lr 0.1`) and settings (`lr=0.1`) among the words of a command.

    An option without a value gets SWITCHED_ON. Several numbers after an option make one value.
    """
    for place, word in enumerate(words):
        if setting := _SETTING.fullmatch(word):
            yield _Option(place, _normal_name(setting[1]), setting[2])
        elif option := _OPTION.fullmatch(word):
            following = (words[later] for later in range(place + 1, len(words)))
            value = next(following, ";")
            further: tuple[str, ...] = ()
            if _may_be_number(value):
                further = tuple(takewhile(_may_be_number, following))
                if all(map(_NUMBER.fullmatch, (value, *further))):
                    value, further = " ".join([value, *further]), ()  # `--layers 64 32`
            elif _NEXT_OPTION.match(value) or (value and not value.strip(_OPERATORS)) or _SETTING.fullmatch(value):
                value = SWITCHED_ON
            yield _Option(place, _normal_name(option[2]), value, needs_number=option[1] == "-", further=further)


def _normal_name(name: str) -> str:
    """Makes one name of `--batch-size` and `BATCH_SIZE`. Single letters keep their case, as `-n` is not `-N`."""
    return (name.lower() if name.isupper() and len(name) > 1 else name).replace("-", "_")


def _of_call(text: str) -> Iterator[tuple[str, str]]:
    """Yields the names and values of the parameters in the text of a function call's arguments.

    Keywords give their names, also within a dictionary or an object. Other arguments are named by their positions.
    """
    items = _items(text)
    for place, item in enumerate(items, 1):
        record = _RECORD.fullmatch(item)
        fields = _items(record[1]) if record else [item]
        if len(fields) > 1 and fields[-1].endswith(_CUT) and not _KEYWORD.fullmatch(fields[-1]):
            fields.pop()
        keywords = [match for field in fields if (match := _KEYWORD.fullmatch(field))]
        name = f"_{place}" if len(items) > 1 else UNNAMED
        if fields and len(keywords) == len(fields):
            if record and not item.startswith("{"):  # Only the class tells `Adam(lr=0.1)` from `SGD(lr=0.1)`.
                yield name, item.partition("(")[0]
            yield from ((match[1] or match[2], _unquoted(match[3])) for match in keywords)
        else:
            yield name, _unquoted(item)


def _items(text: str) -> list[str]:
    """Splits a text at the commas that are outside of all brackets and quotes."""
    items, depth = [""], 0
    for token in _CALL_TOKEN.findall(text):
        depth += (token in ("(", "[", "{")) - (token in (")", "]", "}"))
        if token == ", " and not depth:
            items.append("")
        else:
            items[-1] += token
    return items if text else []


def _unquoted(value: str) -> str:
    """Returns a plain string without its quotes, so that it equals the same word of a command."""
    return value[1:-1] if re.fullmatch(r"'[^'\\]*'", value) else value
