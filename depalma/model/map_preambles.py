"""What `map` puts before a shell line, so that each place of the line can see the values of its task. [pure]

A task's argument reaches the shell as `$1`, and most lines need nothing more. But inside a function, or after `set` or
`shift`, `$1` is something else, and a function may even run in a child shell. Such a line gets exported variables.

Those are right for any line, and only make it longer. So the search for such places is broad on purpose, and includes
quoted text. Parsing the line instead would miss some, and a miss gives the task a wrong value in silence.

A sourced file inherits the shell's arguments, and conda's `activate` would take the task's value for the name of an
environment. So a line that sources a file loses its arguments, unless it reads them itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from depalma.model.shell_lines import expanded_part, has_command, has_dot_with_arguments, has_operators, shell_for

#: How a line begins whose argument is a list of assignments.
ASSIGN = 'eval "$1"; '
#: How a line begins whose argument is a single value, if `$1` may not be that value throughout.
KEEP = 'export _1="$1"; '
#: May follow either beginning, and leaves the shell without arguments.
CLEAR = "set --; "
_PREAMBLE = rf"(?:{re.escape(KEEP)}|{re.escape(ASSIGN)}(?:export(?: _(?:seq|last|[0-9])\w*)+; )?)(?:{CLEAR})?"
_WORD_START = r"(?<![\w./-])"
#: Letters as in `-eu`. After a last `o` follows a name, as in `-o pipefail`.
_OPTION_OF_SET = r"[-+][a-zA-Z]*(?:o[ \t]+\w+|[a-np-zA-Z])"
_SET_WITH_ARGUMENTS = rf"set(?:[ \t]+{_OPTION_OF_SET})*[ \t]+(?![-+][a-zA-Z])[^\s;&|)]"
_FUNCTION_WITHOUT_KEYWORD = r"\([ \t]*\)(?:\s*[{(]|\s+[\w\[#\\])"
_SOURCE_OR_EVAL = rf"{_WORD_START}(?:\.|source|eval)[ \t\\]"
_BEFORE_FUNCTION_BODY = r"(?:\([ \t]*\)|\bfunction[ \t]+[\w.:-]+)[\s#]*(?=\{|\((?![ \t]*\)))"
_ARGUMENT = r"\$(?:\{[#!]?)?[1@*]|\$#|\$\{#\}"
#: The commands that read the shell's arguments without naming them.
_READER = r"(?:shift|getopts)(?![^\s;&|)])|for \w+[\s;]+do\b"


def may_change_arguments(line: str) -> bool:
    """Returns whether a shell line has anything like a function, a `shift`, or a `set` with arguments."""
    pattern = rf"{_WORD_START}(?:shift\b|function[ \t]|{_SET_WITH_ARGUMENTS})|{_FUNCTION_WITHOUT_KEYWORD}"
    return bool(re.search(pattern, line))


def needs_exports(line: str) -> bool:
    """Returns whether a shell line, or code that it runs by `source` or `eval`, may change its arguments."""
    if line.lstrip().startswith("exec ") and not has_operators(line):
        return False  # This is one program with its words, and `map_words.py` has to recognise it.
    return may_change_arguments(line) or bool(re.search(_SOURCE_OR_EVAL, line))


def needs_clearing(line: str) -> bool:
    """Returns whether a shell line may pass its arguments to `source` or `eval`, and has no use for them itself."""
    if has_dot_with_arguments(line) and shell_for(line) != "bash":
        return False  # In dash, `. FILE {}` works only because the file inherits the value.
    return bool(re.search(_SOURCE_OR_EVAL, line)) and not _reads_arguments(line)


def _reads_arguments(line: str) -> bool:
    """Returns whether a shell line reads the arguments with which it was started, as by `$1` outside of a function."""
    if re.search(rf"""\b(?:eval|trap)[ \t]+(?:'[^']*|"[^"]*\\)(?:{_ARGUMENT})""", line):
        return True  # These two expand their quoted text later.
    code = _without_function_bodies(expanded_part(line))
    if replacing := re.search(r"(?:^|[;\n]|&&|\b(?:do|eval) )[ \t]*set (?:-- |\$)[^;&\n]*", code):
        code = code[: replacing.end()]
    # Of a text in single quotes, `expanded_part` has left only the opening quote.
    return bool(re.search(_ARGUMENT, code)) or has_command(code.replace("'", "''"), _READER)


def _without_function_bodies(code: str) -> str:
    """Returns shell code without the bodies of its functions, which have arguments of their own."""
    outside = ""
    while head := re.search(_BEFORE_FUNCTION_BODY, code):
        body_length = _end_of_brackets(code[head.end() :])
        if not body_length:
            break
        outside, code = outside + code[: head.start()], code[head.end() + body_length :]
    return outside + code


def _end_of_brackets(code: str) -> int:
    """Returns the position after the bracket that closes the leading `{` or `(`; 0 if none does."""
    depth = 0
    for bracket in re.finditer("[{}]" if code.startswith("{") else "[()]", code):
        depth += 1 if bracket[0] in "{(" else -1
        if depth == 0:
            return bracket.end()
    return 0


def assigning(exported: Iterable[str]) -> str:
    """Returns the preamble that evaluates a list of assignments, and exports the variables of these names."""
    names = " ".join(sorted(set(exported)))
    return f"{ASSIGN}export {names}; " if names else ASSIGN


def preamble_of(line: str) -> str:
    """Returns what `map` has put at the start of a shell line; empty if the line has no preamble."""
    found = re.match(_PREAMBLE, line)
    return found[0] if found else ""


def without_preamble(line: str) -> str:
    return line.removeprefix(preamble_of(line))
