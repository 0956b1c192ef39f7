"""The command of `map` and its replacement strings: `{}`, `{.}`, `{2/}`, `{#}`. [pure]

The command may be a shell line, and the values may be file names with any characters. A value that was pasted into the
line could break out of its quotes and run as code. Besides, an agent knows only one argument for each task, which it
puts in place of `{}`, while a map may have several columns and derived values such as `{.}`.

So no value is ever pasted into a line that runs. Each replacement string becomes a reference to a shell variable,
quoted as its place needs; `_ShellText` tracks which quotes are open there. A single value reaches the shell as `$1`.
Where that is not enough, the task's argument is a list of quoted assignments (`_1=a.txt _1_noext=a`), which the line
evaluates first (`map_preambles.py`). Agents of all releases can run that.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Sequence

from depalma.model.amounts import counted
from depalma.model.jobs import JOB_SLOT
from depalma.model.map_preambles import (
    ASSIGN,
    CLEAR,
    KEEP,
    assigning,
    may_change_arguments,
    needs_clearing,
    needs_exports,
    preamble_of,
    without_preamble,
)
from depalma.model.shell_lines import SHELL_CHARACTERS, shell_for

Row = tuple[str, ...]
#: `${1}` and `${#}` are the shell's.
REPLACEMENT = re.compile(r"\{\}|(?<!\$)\{(?:[#%]|(?P<position>-?[1-9][0-9]{0,5})?(?P<part>\.|//|/\.|/)?)\}")
#: Perl expressions, and the strings of parallel's --plus.
_UNSUPPORTED = re.compile(
    r"(?<!\$)\{(?:=.*?=|-?[0-9]*(?:\+/|\+\.+|/?\.\.+|:-[^{}]*|[#%]{1,2}[^{}\s]+|/[^{}\s/]+/[^{}\s]*|\^\^?)"
    r"|0[#%]|choose_k|uniq)\}",
    re.DOTALL,
)
_AS_THEY_ARE = "with --literal-braces, only {} is replaced"
VARIABLE = r"\$\{(_seq|_(last)?([1-9][0-9]{0,2})(_noext|_base|_dir|_stem)?)(?:\+\"\$\w+\")?\}"
#: Ends the name of the variable that holds the heading of a column: `_1_name=lr _1=0.1`.
HEADING = "_name"
_SLOT = f"{JOB_SLOT}:?needs a newer agent"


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


class Template:
    """A command for rows of `fewest` to `most` columns. Errors: TemplateError for what it cannot replace."""

    def __init__(
        self,
        words: Sequence[str],
        fewest: int = 1,
        most: int = 1,
        *,
        literal_braces: bool = False,
        is_word: bool = False,
        headings: Sequence[str] = (),
    ) -> None:
        """Parses the command, and appends `{}` if it has no replacement string.

        With `is_word`, the first word is a file or an argument, and no shell line even if it looks like one. `headings`
        name the columns. They travel in each argument, which agents of all releases accept.
        """
        self._headings = dict(enumerate(headings, 1))
        self._fewest, self._most = fewest, most
        self._literal_braces = literal_braces
        self._is_shell_line = len(words) == 1 and bool(SHELL_CHARACTERS.search(words[0])) and not is_word
        if not literal_braces and (found := _UNSUPPORTED.search(" ".join(words))):
            raise TemplateError(f"{found[0]}: Perl expressions and those of --plus are not supported ({_AS_THEY_ARE})")
        self.has_places = any(map(self._replacements, words))  #: it says where the values go
        if not self.has_places and self._is_shell_line and _ends_in_document(words[0]):
            raise TemplateError("the command ends with a here-document, so write {} where the values are to go")
        if not self.has_places:
            words = [words[0] + " {}"] if self._is_shell_line else [*words, "{}"]
        self._words = list(words)
        self._used = [match for word in words for match in self._replacements(word)]
        #: Whether a task's argument is its one value as it is.
        self.is_plain = most == 1 and not headings and all(match[0] == "{}" for match in self._used)
        #: Whether the values have to be in exported variables, which no part of the line changes or misses.
        self.needs_exports = self._is_shell_line and needs_exports(words[0])
        #: Whether the values are shell lines themselves, as with `eval {}`.
        self.evaluates_values = bool(re.search(r"\beval\s+[\"']?\{", words[0]))
        if self._is_shell_line:
            self._line(self._reference)  # It raises for a place at which no value can stand.

    def argv(self, rows: Iterable[Row] = (), starter: Sequence[str] = ()) -> list[str]:
        """Returns the command of the job for these rows. `starter` goes before its words, to start a script."""
        if self.is_plain and not self._is_shell_line:
            return [*starter, *self._words]
        line = self._line(self._reference)
        shell = shell_for(line) if self._is_shell_line else "/bin/sh"
        if self.evaluates_values and any(shell_for(" ".join(row)) == "bash" for row in rows):
            shell = "bash"
        if not self._is_shell_line:
            line = f"{shlex.join(['exec', *starter])} {line}"
        return [shell, "-c", self._preamble() + line, "sh", "{}"]

    def _preamble(self) -> str:
        """Returns the shell code that turns the task's argument into the variables that the line refers to."""
        if not self.needs_exports:
            return "" if self.is_plain else ASSIGN
        used = (name for match in self._used for name in _values(match, ("",) * self._most, 0))
        exporting = KEEP if self.is_plain else assigning(used)
        return exporting + CLEAR if needs_clearing(self._words[0]) else exporting

    def argument(self, row: Row, number: int) -> str:
        """Returns the argument of the task for a row: its only value, or else shell assignments such as `_1=a _2=b`.

        `number` is the value of `{#}`, and counts rows from 1.
        """
        if self.is_plain:
            return row[0]
        variables = {}
        for place, value in enumerate(row, 1):  # Also those that the command does not use tell the tasks apart.
            if heading := self._headings.get(place):
                variables[f"_{place}{HEADING}"] = heading
            variables[f"_{place}"] = value
        for match in self._used:
            variables |= _values(match, row, number)
        return " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())

    def shown(self, row: Row, number: int) -> str:
        """Returns a shell line for display that does what the task of a row does, with the values written out."""

        def quoted(match: re.Match[str], quote: str) -> str:
            """Returns the values of a replacement string, escaped for the quote that is open at its place."""
            if match[0] == "{%}":
                return self._reference(match, quote)
            values = _values(match, row, number).values()
            if quote == "$'":
                return re.sub(r"(['\\])", r"\\\1", " ".join(values))
            if quote == "'":
                return " ".join(values).replace("'", "'\"'\"'")
            return re.sub(r'([$`"\\])', r"\\\1", " ".join(values)) if quote else shlex.join(values)

        return self._line(quoted)

    def _replacements(self, word: str) -> list[re.Match[str]]:
        """Returns the replacement strings in a word. Errors: TemplateError if one names a column that no row has."""
        found = []
        for match in REPLACEMENT.finditer(word):
            if self._literal_braces and match[0] != "{}":
                continue
            if abs(int(match["position"] or 0)) <= self._most:
                found.append(match)
            elif not word.endswith(("]", ")", r"\d", r"\w", r"\s"), 0, match.start()):  # else a regex: [0-9]{4}
                raise TemplateError(
                    f"{match[0]}: the input has only {counted(self._most, 'column')}; see --colsep ({_AS_THEY_ARE})"
                )
        return found

    def _reference(self, match: re.Match[str], quote: str) -> str:
        """Returns the shell code that expands to the value of a replacement string, such as `"${_2}"` for `{2}`.

        `quote` is the quote that is open at that place of the line; empty if none is.
        """
        if match[0] == "{%}":
            names = [_SLOT]
        elif self.is_plain and not self.needs_exports:
            names = ["1"]
        else:
            names = list(_values(match, ("",) * self._most, 0))
        references = ["$1" if name == "1" else f"${{{name}}}" for name in names]
        if quote:
            # Single quotes expand nothing, so they are closed before the variables and opened again after them.
            return f'\'"{" ".join(references)}"{quote}' if quote.endswith("'") else " ".join(references)
        if self._fewest < self._most and match[0] != "{%}":  # a column that a row lacks is no word, not an empty one
            return " ".join(f'${{{name}+"${name}"}}' for name in names)
        return " ".join(f'"{reference}"' for reference in references)

    def _line(self, replace: Callable[[re.Match[str], str], str]) -> str:
        """Returns the command as a shell line, with `replace(match, open_quote)` for each replacement string."""
        lines = []
        for word in self._words:
            literal = _ShellText() if self._is_shell_line else _PlainWord()
            line, position = "", 0
            for match in self._replacements(word):
                line += literal.before_value(word[position : match.start()]) + replace(match, literal.quote)
                position = match.end()
            rest = word[position:]
            lines.append(line + (rest if self._is_shell_line else literal.before_value(rest)) if word else "''")
        return " ".join(lines)


def _ends_in_document(line: str) -> bool:
    """Returns whether a word that is appended to a shell line would fall into a here-document."""
    shell = _ShellText()
    shell.before_value(f"{line} ")
    return shell.is_in_document


def original_line(line: str, *, has_one_column: bool) -> str:
    """Recovers the line that the user typed for a map, by turning its variables back into replacement strings.

    The result is checked by translating it again, and is empty unless that gives exactly `line`.
    """
    reference = rf"{VARIABLE}|\$\{{{re.escape(_SLOT)}\}}" if preamble_of(line) else r"\$1"
    forms = {"": f'"(?:{reference})"|{reference}', '"': reference, "'": f"'\"(?:{reference})\"'"}
    rest, text, shell = without_preamble(line), "", _ShellText()
    is_numbered = _columns(line) > 1 or not has_one_column  # `{}` would also stand for the unused columns.
    position = 0
    for candidate in re.finditer(r"""(?<!\\)(?='"\$|"\$|\$[{1])""", rest):
        if candidate.start() < position:
            continue
        shell.before_value(rest[position : candidate.start()])
        text, position = text + rest[position : candidate.start()], candidate.start()
        if match := re.compile(forms.get(shell.quote, forms["'"])).match(rest, position):
            text, position = text + _replacement_for(match[0], is_numbered=is_numbered), match.end()
    text += rest[position:]
    try:
        return text if _line_like(line, text) == line else ""
    except TemplateError:
        return ""


def _line_like(earlier: str, text: str) -> str:
    """Translates a typed line into the shell line of a map that has the same columns as the `earlier` shell line.

    Errors: TemplateError.
    """
    columns = _columns(earlier)
    # The blank makes a shell line even of a single word.
    template = Template([f" {text}"], 0 if '+"$_' in earlier else columns, columns)
    template.is_plain &= not earlier.startswith(ASSIGN)
    # Releases before 0.6 exported nothing. Their `$1` is taken for the value, unless the line itself may change it.
    if preamble_of(earlier) in ("", ASSIGN):
        template.needs_exports &= template.is_plain and may_change_arguments(text)
    line = template.argv()[2]
    return preamble_of(line) + without_preamble(line).removeprefix(" ")


def _columns(line: str) -> int:
    """Returns the highest column that a shell line uses."""
    return max((int(match[3] or 1) for match in re.finditer(VARIABLE, line)), default=1)


def _replacement_for(reference: str, *, is_numbered: bool) -> str:
    """Returns the replacement string that a variable stands for: `{2.}` for `${_2_noext}`.

    Without `is_numbered`, a column that counts from the start is not named, as in `{.}`.
    """
    match = re.search(VARIABLE, reference)
    if match is None:
        return "{%}" if _SLOT in reference else "{}"
    name, from_end, column, ending = match.groups("")
    if name == "_seq":
        return "{#}"
    part = next(part or "" for part, (known, _) in _PARTS.items() if known == ending)
    position = f"-{column}" if from_end else column * is_numbered
    return f"{{{position}{part}}}"


def with_positions(text: str, headings: Sequence[str]) -> str:
    """Returns a text with `{2}` in place of `{lr}`, and `{2.}` of `{lr.}`, if `lr` is the second heading."""
    names = "|".join(re.escape(heading) for heading in headings if heading)
    if not names:
        return text
    pattern = rf"(?<!\$)\{{({names})(|\.|//|/\.|/)\}}"
    return re.sub(pattern, lambda match: f"{{{headings.index(match[1]) + 1}{match[2]}}}", text)


def filled(text: str, row: Row, number: int) -> str:
    """Returns a text with a row's values in place of its replacement strings, unquoted. It is not for commands."""
    return REPLACEMENT.sub(lambda match: " ".join(_values(match, row, number).values()), text)


def _values(match: re.Match[str], row: Row, number: int) -> dict[str, str]:
    """Returns the values of a replacement string for a row, by the names of their shell variables.

    `{1.}` gives `{"_1_noext": "a"}` for the row `("a.txt",)`. `number` is the value of `{#}`. The slot `{%}` gives
    none, because only the agent knows it.
    """
    if match[0] in ("{#}", "{%}"):
        return {"_seq": str(number)} if match[0] == "{#}" else {}
    ending, make = _PARTS[match["part"]]
    places = [int(match["position"])] if match["position"] else range(1, len(row) + 1)
    return {
        f"_{place}{ending}".replace("-", "last"): make(row[place - (place > 0)])
        for place in places
        if abs(place) <= len(row)
    }


class _PlainWord:
    """The text around the values in a word that no shell is to interpret."""

    quote = ""

    def before_value(self, text: str) -> str:
        """Returns literal text, quoted so that the shell leaves it as it is."""
        return shlex.quote(text) if text else ""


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
