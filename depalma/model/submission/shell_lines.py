"""Tells a shell line from the words of a program, by its signs and quotes alone. [pure]"""

from __future__ import annotations

import re
import shlex

#: A word without any of these means the same to a shell as it does as the name of a program.
SHELL_CHARACTERS = re.compile(r"[\s|&;<>()$`\\\"'*?\[#~=%]")
#: `key=value`, where the value is one word for a shell and runs nothing.
_SETTING = r"""[\w.@{}-]+=(?:[^\s|&;<>\\"']|\\.|'[^']*'|"(?:[^"\\]|\\.)*")*"""
#: As a line, a shell would refuse an option, and take settings for assignments. Hydra's `model/opt=adam` is one too.
_OPTION_OR_SETTINGS = rf"(?s)[-+].*|(?!.*(?:`|\$\()){_SETTING}|[\w.@/-]+=[\w.,@/{{}}\[\]-]*"
_ASSIGNMENT = r"[A-Za-z_]\w*="
#: The assignments and redirections that may stand before a command, in a text without quotes.
_BEFORE_COMMAND = rf"^\s*(?:(?:{_ASSIGNMENT}|\d?[<>]+\s*)\S*\s*)*"
#: How an option or a setting begins, also in quotes. `~db` is one of Hydra's.
_ARGUMENT_START = r"""['"]?(?:[-+]|[\w@{][\w.@/:?{}-]*=|~[\w.]+(?![^\s'"=]))"""
_QUOTED = r"""'[^']*'|"(?:[^"\\]|\\.)*"|\\."""
_HERE_DOCUMENT = r"""(?<!<)<<-?[ \t]*['"\\]?(?P<end>[A-Za-z_][\w-]*+)['"]?(?P<rest>[^\n]*+\n).*?(?:^\t*(?P=end)$|\Z)"""
_LITERAL_TEXT = re.compile(rf"{_QUOTED}|(?<![^\s;])(?P<comment>#)[^\n]*|{_HERE_DOCUMENT}", re.DOTALL | re.MULTILINE)


def is_argument(word: str) -> bool:
    """Returns whether a command of one word is an option or a `key=value` for an entry point, and no shell line."""
    return bool(re.fullmatch(_OPTION_OR_SETTINGS, word))


def is_several_arguments(word: str) -> bool:
    """Returns whether one word of a command line holds several arguments, as `"--lr 0.1"` or `"lr=0.1 wd=0"` does."""
    if re.match(r"[-+][^\s=]+\s", word):
        return True
    return bool(re.match(rf"\s*{_ASSIGNMENT}", word)) and not is_argument(word) and names_no_program(word.strip())


def names_no_program(line: str) -> bool:
    """Returns whether a line has only options and settings, so that a shell could succeed without any work."""
    if re.match(_ARGUMENT_START, line) and not re.match(_ASSIGNMENT, line):
        return True
    commands = (re.sub(_BEFORE_COMMAND, "", part) for part in re.split(r"[|&;\n]", unquoted_part(line)))
    has_program = any(command[:1] not in ("", "#") and not re.match(_ARGUMENT_START, command) for command in commands)
    return not (has_program or re.search(r"\$\(|`", _expanded_part(line)))


def split_words(line: str) -> tuple[str, ...]:
    """Splits a line as a shell would, provided that it needs none. Errors: ValueError for an open quote."""

    def for_shlex(part: re.Match[str]) -> str:
        """Removes what a shell drops and `shlex` keeps: continuations, and in double quotes a backslash before `$`."""
        if part[0].startswith('"'):
            return re.sub(r"(?s)\\([$`])|\\\n|(\\.)", r"\1\2", part[0])
        return "" if part[0] == "\\\n" else part[0]

    return tuple(shlex.split(re.sub(_QUOTED, for_shlex, line, flags=re.DOTALL)))


def needs_shell(line: str) -> bool:
    """Returns whether a text has more than words and quotes, such as `|`, `$` or a line break."""
    has_operator = re.search(r"[|&;<>*\n]|(?<!\S)#|(?<![^\s=])~(?=[\w.-]*/)", unquoted_part(line))
    return bool(has_operator or re.search("[$`]", _expanded_part(line)))


def unquoted_part(line: str) -> str:
    """Returns a line with a NUL for each text in quotes, and without the text of comments and here-documents."""

    def masked(text: re.Match[str]) -> str:
        if text["end"]:
            return "<<\0" + unquoted_part(text["rest"])
        return text["comment"] or ("" if text[0] == "\\\n" else "\0")

    return _LITERAL_TEXT.sub(masked, line)


def _expanded_part(line: str) -> str:
    """Returns a line without its single quotes and escaped characters."""
    return re.sub(_QUOTED, lambda text: re.sub(r"\\.", "", text[0]) * (text[0][0] == '"'), line, flags=re.DOTALL)
