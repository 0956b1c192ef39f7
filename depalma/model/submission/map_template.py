"""The command of a map and its replacement strings: `{}`, `{.}`, `{2/}`, `{#}`. [pure]

The command may be a shell line, and the values may be file names with any characters. A value that was pasted into the
line could break out of its quotes and run as code. So no value is ever pasted into a line that runs. Each replacement
string becomes a reference to a shell variable, quoted as its place needs; `_ShellText` tracks which quotes are open.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import lru_cache
from itertools import count
from typing import NamedTuple

from depalma.model.jobs import JOB_SLOT, Columns
from depalma.model.submission.map_rows import NamedRow, Row
from depalma.model.text.amounts import counted

#: `${1}` and `${#}` are the shell's.
REPLACEMENT = re.compile(r"\{\}|(?<!\$)\{(?:[#%]|(?P<position>-?[1-9][0-9]{0,5})?(?P<part>\.|//|/\.|/)?)\}")
#: Perl expressions, and the strings of parallel's --plus.
_UNSUPPORTED = re.compile(
    r"(?<!\$)\{(?:=.*?=|-?[0-9]*(?:\+/|\+\.+|/?\.\.+|:-[^{}]*|[#%]{1,2}[^{}\s]+|/[^{}\s/]+/[^{}\s]*|\^\^?)"
    r"|0[#%]|choose_k|uniq)\}",
    re.DOTALL,
)
#: Any text in braces, apart from an ending such as `/.`. `%{name}` is that of curl and rpm.
_BRACED = re.compile(r"(?<![$%])\{([^{}]+?)(?:\.|//|/\.|/)?\}")
#: What is taken for the name of a column: all but a number, a range, and text with the signs of a shell, awk or JSON.
COLUMN_NAME = re.compile(r"""(?!\d+\Z|.*\.\.)\w[^$,;:=|"'\\]*""")
_OWN_ARGUMENT = re.compile(r"\$\{?[1-9@*]")
#: The start of a function's body, and the braces that open and close a group of commands.
_GROUP = re.compile(r"(?P<function>(?:\(\s*\)|\bfunction\s+[\w-]+)\s*\{)|(?<![^\s;&|(])\{(?=\s)|(?P<end>[;&\n]\s*\})")
_AFTER_SET = re.compile(r"\bset\s+(--|[^-+\s]).*", re.DOTALL)
_AS_THEY_ARE = "with --literal-braces, only {} is replaced"


class TemplateError(ValueError):
    """A command has a replacement string that cannot be filled."""


def _without_extension(value: str) -> str:
    return re.sub(r"\.[^/.]*\Z", "", value)


def _directory(value: str) -> str:
    """Returns the value for `{//}`: the directory of a path, or `.` if it names none."""
    return posixpath.dirname(value.rstrip("/")).rstrip("/") or ("/" if value.startswith("/") else ".")


#: The end of a variable's name and how its value is made, by what stands in the braces.
_PARTS: dict[str | None, tuple[str, Callable[[str], str]]] = {
    None: ("", str),
    ".": ("_noext", _without_extension),
    "/": ("_base", posixpath.basename),
    "//": ("_dir", _directory),
    "/.": ("_stem", lambda value: _without_extension(posixpath.basename(value))),
}


class _Place(NamedTuple):
    """A replacement string in a word."""

    before: str  #: the text since the previous one
    match: re.Match[str]
    quote: str  #: the quote that is open here in a shell line; empty if none is


class Template:
    """A command with places for the values of a task. Errors: TemplateError for what it cannot replace."""

    def __init__(self, words: Sequence[str], columns: Columns, *, is_line: bool = False) -> None:
        """Parses the words of a command, or its one shell line. `Columns.appends` says if `{}` may be appended."""
        self._is_line = is_line
        #: The replacement strings of the command, as `places_in` gives them.
        self.places = {typed: place for word in words for typed, place in places_in(word, columns).items()}
        words = [word if columns.literal_braces else with_positions(word, columns.names) for word in words]
        if not columns.literal_braces and (found := _UNSUPPORTED.search(" ".join(words))):
            raise TemplateError(f"{found[0]}: Perl expressions and those of --plus are not supported ({_AS_THEY_ARE})")
        if not self.places and columns.appends:
            self.places = places_in("{}", columns)
            if is_line and _ends_in_document(words[0]):
                raise TemplateError("the command ends with a here-document, so write {} where the values are to go")
            words = [words[0] + " {}"] if is_line else [*words, "{}"]
        self._words = [self._parsed(word, columns) for word in words]
        self._used = {place.match[0]: place.match for places, _ in self._words for place in places}
        #: Whether a task needs the number of its row.
        self.is_numbered = "{#}" in self._used

    def _parsed(self, word: str, columns: Columns) -> tuple[list[_Place], str]:
        """Returns the places in a word, and the text after the last. Errors: TemplateError."""
        places, position, shell = [], 0, _ShellText()
        for match in _replacements(word, columns):
            if abs(int(match["position"] or 0)) > columns.count:
                known = counted(columns.count, "column")
                raise TemplateError(f"{match[0]}: the input has only {known} ({_AS_THEY_ARE})")
            before, position = word[position : match.start()], match.end()
            places.append(_Place(shell.before_value(before) if self._is_line else before, match, shell.quote))
        return places, word[position:]

    def variables(self, row: Row, number: int) -> dict[str, str]:
        """Returns the values that the command uses, by the names of their variables. `number` is that of `{#}`."""
        return {name: value for match in self._used.values() for name, value in _values(match, row, number).items()}

    def words(self, row: Row, number: int, slot: str) -> list[str]:
        """Returns the words of a task whose command is no shell line. `slot` is the value of `{%}`."""
        return self._filled(lambda match: [slot] if match[0] == "{%}" else values_at(match, row, number))

    def line(self, row: Row, number: int, *, hides_columns: bool = False) -> tuple[str, dict[str, str]]:
        """Returns the shell line of a task, and the variables to which that refers.

        With `hides_columns`, the variables are numbered as the line uses them, and not by the positions of columns.
        """
        variables = self.variables(row, number)
        names = {name: f"_value{at}" if hides_columns else name for at, name in enumerate(variables, 1)}
        line = self._joined(lambda place: _reference(map(names.__getitem__, _values(place.match, row, number)), place))
        return line, {names[name]: value for name, value in variables.items()}

    def shown(self, row: Row, number: int) -> str:
        """Returns a shell line for display that does what the task of a row does, with the values written out."""

        def quoted(place: _Place) -> str:
            """Returns the values of a replacement string, escaped for the quote that is open at its place."""
            if place.match[0] == "{%}":
                return _reference((), place)
            values = values_at(place.match, row, number)
            if place.quote == "$'":
                return re.sub(r"(['\\])", r"\\\1", " ".join(values))
            if place.quote == "'":
                return " ".join(values).replace("'", "'\"'\"'")
            return re.sub(r'([$`"\\])', r"\\\1", " ".join(values)) if place.quote else shlex.join(values)

        return self._joined(quoted)

    def marked(self, row: Row, mark: str) -> list[str]:
        """Returns the words, or the line, for rows like this one, with each variable's name between two marks."""

        def names(match: re.Match[str]) -> list[str]:
            return [mark + name + mark for name in ([JOB_SLOT] if match[0] == "{%}" else _values(match, row, 0))]

        return [self._joined(lambda place: " ".join(names(place.match)))] if self._is_line else self._filled(names)

    def _filled(self, values_of: Callable[[re.Match[str]], Iterable[str]]) -> list[str]:
        """Returns the words with values in their places. Several values are several words, and none is no word."""
        words = []
        for places, rest in self._words:
            parts, is_word = [""], not places
            for place in places:
                values = list(values_of(place.match))
                parts[-1] += place.before + "".join(values[:1])
                parts += values[1:]
                is_word |= bool(values)
            parts[-1] += rest
            if is_word or parts[0]:
                words += parts
        return words

    def _joined(self, code_of: Callable[[_Place], str]) -> str:
        """Returns the command as a shell line, with this code at each place."""

        def literal(text: str) -> str:
            return text if self._is_line or not text else shlex.quote(text)

        return " ".join(
            "".join(literal(place.before) + code_of(place) for place in places) + literal(rest)
            if places or rest
            else "''"
            for places, rest in self._words
        )


def count_places(text: str, columns: Columns) -> int:
    """Returns how many replacement strings a text has."""
    return len(_replacements(text if columns.literal_braces else with_positions(text, columns.names), columns))


def places_in(text: str, columns: Columns) -> dict[str, re.Match[str]]:
    """Returns the replacement strings of a text as they were typed, each with its form by position."""
    places = {}
    if "{" in text and not columns.literal_braces and (named := _named(columns.names)):
        for typed in named.finditer(text):
            places[typed[0]] = _replacements(with_positions(typed[0], columns.names), columns)[0]
        text = named.sub(" ", text)
    return places | {match[0]: match for match in _replacements(text, columns)}


def with_values(text: str, columns: Columns, row: Row, escape: Callable[[str], str] = str) -> str:
    """Returns a text with a row's values in place of those strings that `places_in` finds."""
    text = with_positions(text, columns.names)
    for match in reversed(_replacements(text, columns)):
        text = text[: match.start()] + escape(" ".join(values_at(match, row, 0))) + text[match.end() :]
    return text


def values_at(place: re.Match[str], row: Row, number: int) -> list[str]:
    """Returns the values of a replacement string, which has its form by position."""
    if place[0] in ("{#}", "{%}"):  # Only the agent knows the slot.
        return [str(number)] if place[0] == "{#}" else []
    make = _PARTS[place["part"]][1]
    if position := int(place["position"] or 0):
        return [make(row[position - (position > 0)])] if abs(position) <= len(row) else []
    return [make(row.name)] if isinstance(row, NamedRow) else list(map(make, row))


def _replacements(word: str, columns: Columns) -> list[re.Match[str]]:
    """Returns the replacement strings in a word. A count in a regular expression, as in `[0-9]{4}`, is none."""
    return [
        match
        for match in REPLACEMENT.finditer(word)
        if match[0] == "{}" or not columns.literal_braces
        if abs(int(match["position"] or 0)) <= columns.count
        or not word.endswith(("]", ")", r"\d", r"\w", r"\s"), 0, match.start())
    ]


def _reference(names: Iterable[str], place: _Place) -> str:
    """Returns the shell code that expands to these variables at a place, such as `"${_2}"`."""
    references = [f"${{{name}}}" for name in ([JOB_SLOT] if place.match[0] == "{%}" else names)]
    if place.quote.endswith("'"):
        # Single quotes expand nothing, so they are closed before the variables and opened again after them.
        return f'\'"{" ".join(references)}"{place.quote}'
    # A column that a row lacks is no word, not an empty one. A variable that is never set keeps its neighbours apart.
    return " ".join(reference if place.quote else f'"{reference}"' for reference in references) or "${_none-}"


def refuse_own_arguments(line: str) -> None:
    """Raises TemplateError if a map's line reads `$1` or `$@`, which would be empty since values come as variables."""
    if _OWN_ARGUMENT.search(line):
        line = _AFTER_SET.sub("", _without_functions(line))  # There they have a meaning.
        for found in _OWN_ARGUMENT.finditer(line):
            shell = _ShellText()
            if shell.before_value(before := line[: found.start()]) == before and shell.expands:
                raise TemplateError(f"the line of a map has no {found[0].replace('{', '')}; write {{}} or {{1}}")


def _without_functions(line: str) -> str:
    """Returns a shell line without the bodies of its functions."""
    outside, start, depth = [], 0, 0
    for brace in _GROUP.finditer(line):
        if depth:
            depth, start = depth + (-1 if brace["end"] else 1), brace.end()
        elif brace["function"]:
            outside.append(line[start : brace.start()])
            depth = 1
    return "".join(outside) + ("" if depth else line[start:])


def _ends_in_document(line: str) -> bool:
    """Returns whether a word that is appended to a shell line would fall into a here-document."""
    shell = _ShellText()
    shell.before_value(f"{line} ")
    return shell.is_in_document


def with_positions(text: str, headings: Sequence[str]) -> str:
    """Returns a text with `{2}` in place of `{lr}`, and `{2.}` of `{lr.}`, if `lr` is the second heading."""
    named = _named(tuple(headings)) if "{" in text else None
    return named.sub(lambda match: f"{{{headings.index(match[1]) + 1}{match[2]}}}", text) if named else text


@lru_cache(maxsize=64)
def _named(headings: tuple[str, ...]) -> re.Pattern[str] | None:
    """Returns the pattern of the replacement strings that have one of these headings; None if there are none."""
    names = "|".join(re.escape(heading) for heading in headings if heading)
    return re.compile(rf"(?<!\$)\{{({names})(|\.|//|/\.|/)\}}") if names else None


def texts_in_braces(text: str) -> list[str]:
    """Returns what a command has in braces, apart from the replacement strings that need no header."""
    return [match[1] for match in _BRACED.finditer(text) if not REPLACEMENT.fullmatch(match[0])]


def unknown_names(text: str, headings: Collection[str]) -> list[str]:
    """Returns the names in a command's braces that are not among the headings."""
    return list(filter(COLUMN_NAME.fullmatch, texts_in_braces(with_positions(text, list(headings)))))


def filled(text: str, row: Row, number: int, headings: Sequence[str] = ()) -> str:
    """Returns a text with a row's values in place of its replacement strings, unquoted. It is not for commands."""
    text = with_positions(text, headings) if headings else text
    return REPLACEMENT.sub(lambda match: " ".join(values_at(match, row, number)), text)


def with_constants(line: str, place: re.Pattern[str], value_of: Callable[[re.Match[str]], str]) -> str:
    """Returns a shell line with a value at each place, as one word that is never code. Errors: TemplateError.

    A plain value is written out. Any other is assigned to a variable first, in a form that has no replacement string.
    """
    shell, position, pieces, variables = _ShellText(), 0, list[str](), dict[str, str]()
    # `Template.line` has no such names, but the line of a written graph has those of its earlier parameters.
    unused = (name for number in count(1) if (name := f"_constant{number}") not in line)
    for match in place.finditer(line):
        before, position, value = shell.before_value(line[position : match.start()]), match.end(), value_of(match)
        quote, may_join = shell.quote, shell.is_in_document or re.search(r"(\$\w+|\\)\Z", before)
        # A number needs no quotes, which arithmetic and ranges refuse. But `2>` redirects, and `{2}` is a column.
        if is_number := re.fullmatch(r"-?[0-9]+", value):
            may_join = may_join or re.match(r"[./]*\}" if before.endswith("{") else r"[0-9]*[<>\\]", line[position:])
        if re.fullmatch(r"[\w@%+=:,./-]+", value) and not may_join:
            pieces += before, value if quote or is_number else f"'{value}'"
        else:
            name = variables.get(value) or variables.setdefault(value, next(unused))
            pieces += before, _reference([name], _Place(before, match, quote))
    assignments = "".join(f"{name}={shlex.quote(value)}; " for value, name in variables.items())
    return assignments.replace("{", "{''") + "".join(pieces) + line[position:]


def _values(match: re.Match[str], row: Row, number: int) -> dict[str, str]:
    """Returns the values of a replacement string for a row, by the names of their shell variables.

    `{1.}` gives `{"_1_noext": "a"}` for the row `("a.txt",)`. `number` is the value of `{#}`. The slot `{%}` gives
    none, because only the agent knows it.
    """
    values, ending, position = values_at(match, row, number), _PARTS[match["part"]][0], match["position"]
    if match[0] == "{#}" or position or isinstance(row, NamedRow):
        name = "seq" if match[0] == "{#}" else position.replace("-", "last") if position else "name"
        return {f"_{name}{ending}": value for value in values}
    return {f"_{place}{ending}": value for place, value in enumerate(values, 1)}


#: Stands among the open brackets for the first of a command's `((`. It is quoted as `(` is, since sh takes these for
#: two subshells. But for bash it is arithmetic, where `<<` is a bit shift.
_DOUBLED = "( ("
#: What ends each kind of quote or bracket; nothing ends the line itself.
_CLOSERS = {"": "", "'": "'", "$'": "'", '"': '"', "`": "`", "(": ")", _DOUBLED: ")", "((": ")", "${": "}"}
_HERE_DOCUMENT = re.compile(r"""(?<!<)<<(?P<indented>-?)[ \t]*(?P<word>(?:'[^']*'|"[^"\\]*"|\\.|[^\s|&;<>()'"\\`])+)""")
#: These stand among the open quotes for the text of a here-document, in which the shell expands variables or not.
_DOCUMENTS = _DOCUMENT, _LITERAL_DOCUMENT = "<<", "<<'"
#: Where the shell reads commands.
_CODE = ("", "(", _DOUBLED, "`")


class _ShellText:
    """The text around the values in a shell line; follows which quotes are open."""

    def __init__(self) -> None:
        self._open = [""]  #: the stack of open quotes, brackets and here-documents; "" is the line itself
        self._is_at_start = True  #: nothing has been scanned yet, so a `#` would begin a comment
        self._is_in_comment = False
        self._documents: list[re.Match[str]] = []  #: the here-documents that have been announced and have not ended

    @property
    def is_in_document(self) -> bool:
        """Whether a here-document has begun and not ended."""
        return any(one in _DOCUMENTS for one in self._open)

    @property
    def expands(self) -> bool:
        """Whether the shell would expand a variable here."""
        return not self._is_in_comment and self._open[-1] not in ("'", "$'", _LITERAL_DOCUMENT)

    @property
    def quote(self) -> str:
        """The quote that is open; arithmetic and here-documents count as `"`, as they take no quotes within.

        Errors: TemplateError if no value can stand here.
        """
        if self._open[-1] == _LITERAL_DOCUMENT:
            end = _end_of(self._documents[0])
            raise TemplateError(f"no value can be filled into a here-document with a quoted end; write <<{end} instead")
        return {"'": "'", "$'": "$'", '"': '"', "((": '"', _DOCUMENT: '"'}.get(self._open[-1], "")

    def before_value(self, text: str) -> str:
        """Scans the next literal piece of a shell line, and tracks its quotes, comments and here-documents.

        Afterwards `quote` says how a value that follows the piece has to be quoted. Returns the piece. A final
        backslash or dollar sign is escaped or dropped, because it would act on the variable that is inserted next.
        """
        position, is_at_start, self._is_at_start = 0, self._is_at_start, False
        while position < len(text):
            sign, inner = text[position], self._open[-1]
            begins_word, is_at_start = is_at_start, sign in " \t\n;&|"
            if sign == "\n" and self._may_begin_or_end_document():
                self._is_in_comment = False
                position = self._after_line_break(text, position)
            elif self._is_in_comment and (sign, inner) != ("`", "`"):
                self._is_in_comment = sign != "\n"
            elif sign == _CLOSERS.get(inner):
                self._open.pop()
                self._is_in_comment = False
            elif inner in ("'", _LITERAL_DOCUMENT):
                pass
            elif inner == "$'":
                if sign == "\\":
                    position += 1
            elif text.startswith("$'", position) and not self.quote:
                self._open.append("$'")
                position += 1
            elif sign in "\\$" and position == len(text) - 1:  # it would act on the variable
                return text[:-1] + ("\\" + sign if self.quote or sign == "$" else "")
            elif sign == "\\":
                position += 1
                is_at_start = begins_word and text[position] == "\n"  # A continued line goes on as if it were one.
            elif text.startswith("$(", position):
                self._open.append("((" if text.startswith("$((", position) else "(")
                position, is_at_start = position + 1, True
            elif text.startswith("${", position) and not self.quote:
                self._open.append("${")
            elif text.startswith("((", position) and inner in _CODE:
                self._open.append(_DOUBLED)
            elif sign == "`" or (sign in "'\"(" and inner not in ('"', _DOCUMENT)):
                self._open.append("((" if (sign, inner) == ("(", "((") else sign)
                # After other characters a parenthesis belongs to a pattern, as in `^(#|$)`.
                is_at_start = sign == "`" or (sign == "(" and (begins_word or text.endswith(tuple("=<>"), 0, position)))
            elif (document := _HERE_DOCUMENT.match(text, position)) and self._may_begin_document():
                self._documents.append(document)
                position = document.end() - 1
            elif sign == "#" and begins_word and inner in _CODE:
                self._is_in_comment = True
            position += 1
        return text

    def _may_begin_document(self) -> bool:
        """Returns whether a `<<` here announces a here-document, and is neither quoted nor a bit shift."""
        return self._open[-1] in _CODE and _DOUBLED not in self._open

    def _may_begin_or_end_document(self) -> bool:
        """Returns whether a line break counts for a here-document, which one in a `$(…)` inside it does not."""
        inner = self._open[-1]
        return bool(self._documents) and (inner in _DOCUMENTS or (inner in _CODE and not self.is_in_document))

    def _after_line_break(self, text: str, position: int) -> int:
        """Enters or leaves the next here-document at a line break; returns the position of the last character read.

        The document is left if the following line is its delimiter.
        """
        document = self._documents[0]
        end = _end_of(document)
        if not self.is_in_document:
            self._open.append(_DOCUMENT if end == document["word"] else _LITERAL_DOCUMENT)
        indent = r"\t*" if document["indented"] else ""
        last_line = re.compile(rf"\n{indent}{re.escape(end)}(?=\n)").match(text, position)
        if last_line is None:
            return position
        self._open.pop()
        del self._documents[0]
        return last_line.end() - 1


def _end_of(document: re.Match[str]) -> str:
    """Returns the line that ends a here-document: the word after `<<`, without its quotes."""
    return "".join(shlex.split(document["word"]))
