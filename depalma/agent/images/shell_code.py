"""Guesses from the text of an image's shell code what it does. Nothing is run."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Mapping, Sequence

_PATH = r"[\w./+$-]+"
#: In shell code: a whole word without quotes, unless output is written to it.
_PLAIN_WORD = r"(?a)(?<![^\s;&|(])(?<!>\s)[\w.][\w./+-]*(?![^\s;&|)<>])"
_ARGUMENTS = r"\$\{?[@*]"
#: A command that gets all of a script's arguments, and does more than print them.
_PASSES_ARGUMENTS = rf"(?!\s*(echo|printf)\b).*{_ARGUMENTS}"
#: What may precede the program of a shell's command: keywords, variables, and the labels of a `case`.
_NO_PROGRAM = r"\b(?:exec|eval|if|then|else|do)\b|\w+=\S*\s|\S+\)"
#: These commands only look at the arguments.
_TEST = r"\s*(?:(?:el)?if\s+)?(?:\[|test\s|for\s)"
_COMMENT_LINE = r"(?m)^\s*#.*"
#: That of `$(cd ... && pwd)` does not last.
_CD = r"(?<![^\s;&(])(?<!\$\()(?<!\$\( )(?:cd|pushd)\s"
_ENV_WITH_DIRECTORY = r"\benv( -\w+)* (-C|--chdir)"
_SHELL_WITH_PROFILE = r"sh( --?\w+)* (-[a-z]*[li][a-z]*|--login)(?!\S)"  #: a login shell, or an interactive one
_PROFILES = (".bash_profile", ".bash_login", ".profile", ".bashrc")
_ETC = "/etc"
_CD_TARGET = _CD + r"""\s*["']?([\w.][\w./+-]*)"""
_ABSOLUTE_CD_TARGET = _CD + r"""\s*["']?(/[\w./+-]*)"""
_ASSIGNMENT = r"\b(\w+)=([^\s;]*)|\bunset +(\w+)"
_VARIABLE = r"\$(?P<bare>\w+)|\$\{(?P<name>\w+)(?::?[-=](?P<default>[^}]*))?\}"
#: As in `/code${PYTHONPATH:+:$PYTHONPATH}`, which brings its own colon.
_IF_SET = r"\$\{(\w+):?\+(?:\$\{\w+\}|[^}])*\}"
#: Besides `$(...)`, these compute a directory.
_COMPUTED = r"`[^`\n]*`|\$PWD\b|\$\{PWD\}|\$\{(?:0|BASH_SOURCE(?:\[0\])?)%/\*\}"
_SOME_DIRECTORY = "<computed>"
#: Of an `if`, a `case` or a function; or a test that ends the text, as in `[ "$1" = fetch ] &&`.
_BLOCK_START = r"(?m)(?:^|[;&|])\s*(?:if|case)\s|(?:\(\)|\bfunction \w+)\s*\{|\]\s*(?:&&|\|\|)\s*\Z"
_BLOCK_END = r"(?m)(?:^|;)\s*(?:fi\b|esac\b|\})"
_SOURCED = r"""(?<!\S)(?:source|\.)\s+["']?(/[\w./+-]+)"""
#: Of a shell's `case`: its labels and its code.
_BRANCH = r"(?s)(?:\bin|;;)\s+([^)\n]+)\)(.*?)(?=;;|\besac)"
_COMPILED = "\x7fELF"
_SCRIPT_HEAD_BYTES = 16 * 1024


def read_script(path: str) -> str:
    """Returns the beginning of a shell script without its comments; an empty string for any other file."""
    text = _head(path).replace("\\\n", "")
    return re.sub(_COMMENT_LINE, "", text) if path.endswith(".sh") or re.match(r"#!.*sh\b", text) else ""


def is_code(path: str) -> bool:
    """Returns whether a file begins like a script or a compiled program."""
    return _head(path).startswith(("#!", _COMPILED))


def calls_chdir(path: str) -> bool:
    """Returns whether a script in another language, such as Python or R, has a call that changes its directory."""
    text = _head(path)
    return not text.startswith(_COMPILED) and bool(re.search(r"\b(chdir|setwd)\(", text))


def _head(path: str) -> str:
    if not (os.path.isfile(path) and os.access(path, os.R_OK)):
        return ""
    with open(path, "rb") as file:
        return os.fsdecode(file.read(_SCRIPT_HEAD_BYTES))


def paths_in(code: str) -> list[str]:
    """Returns every word that could be a path or the name of a program."""
    return re.findall(_PATH, code)


def sourced_files(code: str) -> list[str]:
    """Returns the absolute paths that follow `source` or `.`."""
    return re.findall(_SOURCED, code)


def possible_paths(code: str, name: str, variables: Mapping[str, str], homes: Sequence[str]) -> list[str]:
    """Returns a variable with a list of paths as it is now, and after each line that assigns or unsets it.

    A part that the code computes, as `$(pwd)` does, may be any of the `homes` of its scripts, or the target of a `cd`.
    """
    directories = [*homes, *absolute_cd_targets(code)]
    values, found = dict(variables), [variables.get(name, "")]
    for assigned, word, unset in re.findall(_ASSIGNMENT, _without_computed_parts(code)):
        values[assigned or unset] = value = _expanded(word, values)
        if name in (assigned, unset):
            paths = (one for path in value.split(":") if path for one in _candidates(path, directories))
            found.append(":".join(paths))
    return found


def _without_computed_parts(code: str) -> str:
    """Puts `_SOME_DIRECTORY` in place of each command substitution and its like. None is followed beyond its line."""
    kept, depth = [], 0
    for piece in re.split(r"(\$\(|[()\n])", re.sub(_COMPUTED, _SOME_DIRECTORY, code)):
        if depth and piece != "\n":
            depth += {"$(": 1, "(": 1, ")": -1}.get(piece, 0)
        elif piece == "$(":
            kept.append(_SOME_DIRECTORY)
            depth = 1
        else:
            kept.append(piece)
            depth = 0
    return "".join(kept)


def _candidates(path: str, directories: Sequence[str]) -> list[str]:
    return [path.replace(_SOME_DIRECTORY, one) for one in directories] if _SOME_DIRECTORY in path else [path]


def _expanded(word: str, values: Mapping[str, str]) -> str:
    """Returns a word without its quotes, and with the values of its variables."""
    plain = re.sub(_IF_SET, r":$\1:", re.sub("[\"']", "", word))
    return re.sub(_VARIABLE, lambda found: values.get(found["bare"] or found["name"]) or found["default"] or "", plain)


def chosen_branch(code: str, word: str) -> str:
    """Returns the code of the first branch of a `case` that would be taken for this word; empty if there is none."""
    branches = re.findall(_BRANCH, code)
    return next((branch for labels, branch in branches if labels == "*" or word in paths_in(labels)), "")


def changes_directory(code: str) -> bool:
    """Returns whether there is a `cd` or `pushd`."""
    return bool(re.search(_CD, code))


def changes_directory_by_option(line: str, variables: Mapping[str, str]) -> bool:
    """Returns whether a command line has `env -C`, or a shell may find a `cd` in a file that it reads first."""
    if re.search(_ENV_WITH_DIRECTORY, line):
        return True
    paths = [variables.get("BASH_ENV", "")]
    if re.search(_SHELL_WITH_PROFILE, line):
        paths += [f"{variables.get('HOME', '')}/{name}" for name in _PROFILES]
        paths += [f"{_ETC}/profile", f"{_ETC}/bash.bashrc"]
        if os.path.isdir(parts := f"{_ETC}/profile.d") and os.access(parts, os.R_OK):
            paths += [f"{parts}/{name}" for name in os.listdir(parts) if name.endswith(".sh")]
    return any(changes_directory(re.sub(_COMMENT_LINE, "", _head(path))) for path in paths)


def absolute_cd_targets(code: str) -> list[str]:
    """Returns the absolute paths that follow a `cd` or `pushd`, each once and up to its first variable."""
    return list(dict.fromkeys(re.findall(_ABSOLUTE_CD_TARGET, code)))


def before_cd(code: str) -> str:
    """Returns the code before the first `cd` or `pushd`, after which relative paths mean other files."""
    return re.split(_CD, code)[0]


def target_of_first_cd(code: str) -> list[str]:
    """Returns the relative path of the first `cd`, unless that is in a branch or a function."""
    before = before_cd(code)
    is_conditional = len(re.findall(_BLOCK_START, before)) > len(re.findall(_BLOCK_END, before))
    match = re.compile(_CD_TARGET).match(code, len(before))
    return [match[1]] if match and not is_conditional else []


def with_words_replaced(code: str, replace: Callable[[str], str]) -> str:
    """Replaces each word without quotes that comes before the first `cd`, unless output is written to it."""
    before = before_cd(code)
    return re.sub(_PLAIN_WORD, lambda match: shlex.quote(replace(match[0])), before) + code[len(before) :]


def passing_commands(code: str) -> list[str]:
    """Returns the commands that get all of the script's arguments, and do more than print them."""
    return [one for one in re.split(r"[\n;]|&&|\|\|", code) if re.match(_PASSES_ARGUMENTS, one)]


def words_before_arguments(code: str) -> list[list[str]]:
    """Returns, for each of `passing_commands` that is no test, its program and the words before the arguments."""
    commands = (one for one in passing_commands(code) if not re.match(_TEST, one))
    return [paths_in(re.sub(_NO_PROGRAM, " ", re.split(_ARGUMENTS, command)[0])) for command in commands]
