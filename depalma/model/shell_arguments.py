"""Decides whether the shell that runs a line of a map gets the task's argument as `$1`. [pure]

A sourced file inherits the shell's arguments, and conda's `activate` would take the task's value for the name of an
environment. So a line that sources a file gets no arguments, unless it reads them itself.
"""

from __future__ import annotations

import re
from functools import lru_cache

from depalma.model.shell_lines import expanded_part, has_command, has_dot_with_arguments, shell_for

_SOURCE_OR_EVAL = r"(?<![\w./-])(?:\.|source|eval)[ \t\\]"
_BEFORE_FUNCTION_BODY = r"(?:\([ \t]*\)|\bfunction[ \t]+[\w.:-]+)[\s#]*(?=\{|\((?![ \t]*\)))"
_ARGUMENT = r"\$(?:\{[#!]?)?[1@*]|\$#|\$\{#\}"
#: The commands that read the shell's arguments without naming them.
_READER = r"(?:shift|getopts)(?![^\s;&|)])|for \w+[\s;]+do\b"


@lru_cache(maxsize=64)
def must_have_no_arguments(line: str) -> bool:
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
