"""Finds the named parameters of a task in its command and its argument: `--lr {1}` makes `lr`. [pure]

The names are derived, not stored, so jobs of earlier releases have them too. docs/reference/map.md lists the rules.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import takewhile
from typing import NamedTuple

from depalma.model.jobs import SCRIPT_START
from depalma.model.map_preambles import ASSIGN, preamble_of, without_preamble
from depalma.model.map_template import HEADING, VARIABLE, Row

#: The name of a task's only value, if nothing else names it. Several such values are `_1`, `_2` and so on.
UNNAMED = "argument"
#: Stands before the name of a column that the command does not use. It tells tasks apart, but has not run.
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
#: One assignment in the argument of a map, as `shlex.quote` writes it. It may be cut anywhere.
_ASSIGNMENT = re.compile(r"""(?<!\S)(_\w+)=((?:'[^']*'?|"'?"?|[^\s'"]+)*)""")
_COLUMN = re.compile(r"_[0-9]+")
#: How the name of a variable with a column, or with a part of it, begins: `_2_stem`, `_last1`.
_FROM_COLUMN = re.compile(r"_(last)?([0-9]{1,6})")
_CALL_TOKEN = re.compile(r"""'(?:\\.|[^\\'])*'?|"(?:\\.|[^\\"])*"?|, |[\w.]+|.""", re.DOTALL)
#: `lr=0.1` in a call, or `'lr': 0.1` in a dictionary.
_KEYWORD = re.compile(r"(?:(\w+)=|'([^'\\]+)': )(.*)", re.DOTALL)
#: A dictionary, or an object with its attributes.
_RECORD = re.compile(r"(?:\{|[\w.<>]+\()(.*?)[)}]?", re.DOTALL)


class _Parameter(NamedTuple):
    place: int  #: among the words of the command; 0 if no option names it
    name: str
    value: str


class _Option(NamedTuple):
    place: int
    name: str
    value: str  #: may contain references to the task's variables
    needs_number: bool = False  #: after one dash, only a number is surely a value: see `python -u train.py`
    further: tuple[str, ...] = ()  #: the next words, which belong to the value if the task makes numbers of them


def parameters_of(kind: str, argv: Sequence[str], argument: str) -> dict[str, str]:
    """Returns the parameters of a task by name, as texts. Every value of the task's own is in one of them.

    `kind` and `argv` are the job's. `argument` is the task's as text: for a function, what stood between the brackets
    of the call. It may be empty, or shortened with `…`. No input is an error.
    """
    if kind == "function":
        return _by_name([_Parameter(0, name, value) for name, value in _of_call(argument)])
    return _by_name(_of_command(tuple(argv), argument))


def named_argument(argv: Sequence[str], argument: str) -> str:
    """Returns the argument of a command's task for people: `lr=0.1 wd=0` for `_1=0.1 _2=0`. Others stay as they are."""
    if not has_assignments(argv):
        return argument
    own = _by_name(_of_command(tuple(argv), argument, with_constants=False))
    text = " ".join(f"{name}={shlex.quote(value)}" for name, value in own.items())
    return f"{text} {_CUT}" if argument.endswith(_CUT) and _CUT not in text else text


def headings_in(argument: str) -> list[str]:
    """Returns the names that `map --header` has given to the columns of a task's argument; empty ones among them."""
    variables = _assigned(argument)
    return [variables.get(column + HEADING, "") for column in filter(_COLUMN.fullmatch, variables)]


def row_in(argv: Sequence[str], argument: str) -> tuple[Row, int | None]:
    """Returns the columns of a command's task, and the number of its row if the argument has that."""
    if not has_assignments(argv):
        return (argument,), None
    variables = _assigned(argument)
    row = tuple(variables[column] for column in filter(_COLUMN.fullmatch, variables))
    return row, int(variables["_seq"]) if variables.get("_seq", "").isdecimal() else None


def edited_argument(argv: tuple[str, ...], argument: str, edit: Callable[[str, Iterable[str]], str]) -> str:
    """Returns the argument of a command's task with `edit(value, names)` in place of each value.

    The names are the heading of the value's column, and those of all options that take the column or a part of it.
    """
    variables = _variables(argv, argument)
    options = _options(argv)[0]
    if not has_assignments(argv):
        return edit(argument, [option.name for option, _ in options])
    columns = sum(bool(_COLUMN.fullmatch(variable)) for variable in variables)

    def column_of(variable: str) -> str:
        """Returns the variable of the column from which a variable is derived: `_2` for `_2_stem`."""
        match = _FROM_COLUMN.match(variable)
        if match is None or variable.endswith(HEADING):
            return variable
        return f"_{columns + 1 - int(match[2])}" if match[1] else match[0]

    names = {name.removesuffix(HEADING): [value] for name, value in variables.items() if name.endswith(HEADING)}
    for option, used in options:
        for variable in used:
            names.setdefault(column_of(variable), []).append(option.name)

    def assignment(match: re.Match[str]) -> str:
        """Returns one `_1=value` of the argument with its value edited; unchanged text keeps its quoting."""
        value = variables[match[1]]
        edited = edit(value, names.get(column_of(match[1]), ()))
        return match[0] if edited == value else f"{match[1]}={shlex.quote(edited)}"

    return _ASSIGNMENT.sub(assignment, argument)


def _by_name(parameters: Sequence[_Parameter]) -> dict[str, str]:
    """Returns the parameters as a dictionary.

    A name that has different values gets all of them, in the command's order, since only the program knows which count.
    """
    values: dict[str, list[str]] = {parameter.name: [] for parameter in parameters}
    for _, name, value in sorted(parameters, key=lambda parameter: parameter.place):
        values[name].append(value)
    return {name: " ".join(given) if len(set(given)) > 1 else given[0] for name, given in values.items()}


def has_assignments(argv: Sequence[str]) -> bool:
    """Returns whether the arguments of this command are lists of assignments, such as `_1=a _2=b`."""
    return len(argv) > 2 and argv[2].startswith(ASSIGN)


def _variables(argv: Sequence[str], argument: str) -> dict[str, str]:
    """Returns a task's values by the names of their shell variables. A plain argument is `_1`."""
    if not has_assignments(argv):
        return {"_1": argument} if argument else {}
    return _assigned(argument)


def _assigned(argument: str) -> dict[str, str]:
    """Parses the argument of a map, such as `_1=a _2='b c'`, into unquoted values by name. It may be cut off."""
    return {
        name: value.removeprefix("'").removesuffix("'").replace("'\"'\"'", "'")
        for name, value in _ASSIGNMENT.findall(argument)
    }


def _of_command(argv: tuple[str, ...], argument: str, *, with_constants: bool = True) -> list[_Parameter]:
    """Returns the parameters of a command's task: its own, and then those that are the same in the whole job.

    A column is named by its heading, or else by the option that takes it, or else by its position.
    """
    variables = _variables(argv, argument)
    columns = list(filter(_COLUMN.fullmatch, variables))
    headed = [column for column in columns if column + HEADING in variables]
    options, constants = _options(argv)
    unused = _unused_columns(argv[2], len(columns), is_cut=argument.endswith(_CUT)) if has_assignments(argv) else ()

    def of_column(column: str, name: str) -> _Parameter:
        """Returns a column of the map as the parameter `name`, marked as unused if the command ignores it."""
        return _Parameter(0, _UNUSED + name if column in unused else name, variables[column])

    own = [of_column(column, variables[column + HEADING]) for column in headed]
    named = set(headed)
    for written, _ in options:
        option = _with_further_numbers(written, variables)
        used = set(_REFERENCE.findall(option.value))
        if not used:
            constants = [*constants, _Parameter(option.place, option.name, option.value)]
            continue
        is_derived = not _REFERENCE.fullmatch(option.value)
        # `--out runs/{1}` says nothing new beside `--lr {1}`, and a heading wins over the name of an option.
        if not used <= variables.keys() or used <= (named if is_derived and option == written else set(headed)):
            continue
        value = _REFERENCE.sub(lambda match: variables[match[1]], option.value)
        if not option.needs_number or _NUMBER.fullmatch(value):
            own.append(_Parameter(option.place, option.name, value))
            named |= used
    own += [of_column(column, column if len(columns) > 1 else UNNAMED) for column in columns if column not in named]
    return [*own, *constants] if with_constants else own


@lru_cache(maxsize=256)
def _unused_columns(line: str, columns: int, *, is_cut: bool) -> frozenset[str]:
    """Returns the variables, such as `_2`, of the columns that the shell line of a map never refers to.

    `is_cut` says that the task's argument was shortened, so that it may have more columns than `columns`.
    """
    places = {-int(match[3]) if match[2] else int(match[3]) for match in re.finditer(VARIABLE, line) if match[3]}
    if is_cut and any(place < 0 for place in places):  # It is unknown which column is the last.
        return frozenset()
    return frozenset(f"_{place}" for place in range(1, columns + 1) if not {place, place - columns - 1} & places)


def _with_further_numbers(option: _Option, variables: dict[str, str]) -> _Option:
    """Returns the option with the numbers that follow its value joined to that value.

    So `--layers 64 {1}` gets the one value `64 {1}`, provided that the task's column is a number.
    """

    def is_number(word: str) -> bool:
        # A variable that was cut off counts as a number, so that half of a list is never shown as the whole.
        filled = _REFERENCE.sub(lambda match: variables.get(match[1], "0").removesuffix(_CUT), word)
        return all(map(_NUMBER.fullmatch, filled.split(" ")))

    numbers = list(takewhile(is_number, (option.value, *option.further))) if option.further else []
    return option._replace(value=" ".join(numbers), needs_number=False) if len(numbers) > 1 else option


def _may_be_number(word: str) -> bool:
    """Returns whether a word is a number, if the task's variables in it are numbers."""
    return bool(_NUMBER.fullmatch(_REFERENCE.sub("0", word)))


@lru_cache(maxsize=256)
def _options(argv: tuple[str, ...]) -> tuple[list[tuple[_Option, set[str]]], list[_Parameter]]:
    """Returns the options that vary, each with the variables that it uses, and the names and values of the others."""
    words, is_shell_line = _words(argv)
    if is_shell_line and _REPORTS.search(argv[2]):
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
    return varying, constants


def _words(argv: tuple[str, ...]) -> tuple[list[str], bool]:
    """Returns the words of a command with references in place of a task's values, and whether a shell reads them."""
    is_shell = len(argv) > 2 and posixpath.basename(argv[0]) in _SHELLS
    if is_shell and argv[1] == "-s":  # The script comes from stdin, and the next word is its first argument.
        return [word.replace("{}", _FIRST_COLUMN) for word in argv[2:]], False
    is_shell_line = is_shell and argv[1] in ("-c", "-lc", "-ec")
    if not is_shell_line or argv[:3] == SCRIPT_START:
        return [word.replace("{}", _FIRST_COLUMN) for word in argv], False
    line, further = argv[2], argv[4:]
    if len(line) > _MAX_LINE_CHARACTERS:
        return [], True
    if preamble_of(line):
        line = re.sub(VARIABLE, lambda match: f"\0{match[1]}\0", without_preamble(line))
    elif further == ("{}",):
        line = line.replace("$1", _FIRST_COLUMN)
    line = _QUOTED_OR_COMMENT.sub(lambda match: match["quoted"] or "", line)
    line = re.sub(r"\\\n|(?<= )[0-9](?=>)", "", line)  # continuations, and the 2 of `2>`
    lexer = shlex.shlex(line, posix=True, punctuation_chars=_OPERATORS)
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t", True, ""
    try:
        return [word.replace("{}", _FIRST_COLUMN) for word in (*lexer, ";", *further)], True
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
