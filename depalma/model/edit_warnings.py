"""Warns when the edited command of a job's copy may succeed without doing what its user meant. [pure]"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import dropwhile

from depalma.model.jobs import SCRIPT_START, JobSpec, shown_argv
from depalma.model.map_template import REPLACEMENT, VARIABLE
from depalma.model.shell_lines import (
    begins_with_argument,
    expanded_part,
    may_need_expanding,
    names_no_program,
    split_words,
)
from depalma.model.typed_commands import (
    ALSO_SUBCOMMANDS,
    TypedCommand,
    command_line,
    has_script,
    is_shell_line,
    is_shown_with_shell,
    mapped_line,
    rough_words,
    start_of,
)

#: A word of a shell line with its quotes, which may be the target of a redirection; or else a comment or an operator.
_TOKEN = re.compile(
    r"""(?sx)(?:[ \t]|\\\n)*+(?:
        (?P<redirection>(?:[0-9]*[<>]+&?|&>>?)[ \t]*)?
        (?P<word>(?!\#)(?:'[^']*'|"(?:[^"\\]|\\.)*+"|\\.|[^\s'"\\|&;<>()])++)
      | \#[^\n]* | .
    )"""
)
#: The options of a shell that may stand before its `-c`.
_BEFORE_LINE = r"--[a-z]+|-[abd-z]+|pipefail|errexit|nounset"


def warning_of_reading(earlier: JobSpec, text: str, command: TypedCommand) -> str:
    """Returns a warning that says how an edited command was parsed, if its user may have meant it otherwise.

    This is for jobs whose image has an entry point. The text does not always show whether it is a shell line or
    arguments for the entry point, and the wrong guess may succeed without doing any work. `command` is what the text
    was parsed as, and `earlier` the job that is copied.
    """
    text = text.strip()
    has_same_start = start_of(text) == start_of(command_line(earlier))
    if isinstance(command, str):
        was_read_alike = has_same_start and (is_shell_line(earlier) or has_script(earlier))
        if was_read_alike and start_of(text) not in ALSO_SUBCOMMANDS:
            return ""
        return "a shell runs the edited command; to give words to the entry point, use: submit --like JOB -- WORD..."
    if begins_with_argument(text) and not has_same_start and not names_no_program(text):
        return f"{start_of(text)} is an argument for the entry point; to set a variable, use --env"
    if command != earlier.argv and may_need_expanding(REPLACEMENT.sub("x", text)):
        return "these words go to the entry point as they are: no shell expands patterns or runs further lines"
    return ""


def warnings_of_edit(earlier: JobSpec, text: str | None, copy: JobSpec) -> Iterator[str]:
    """Yields a warning for each way in which the edited command of a job's copy may succeed without doing its work.

    `text` is the edited `command_line` of the `earlier` job; None if the new command was given as words.
    """
    if name := _script_name(earlier):
        words = rough_words(" ".join(shown_argv(copy)) if text is None else text.strip())
        starts = 1 if has_script(copy) else 0
        if words.count(name) > starts:
            yield f"{name} is the job's script only as the first word of an edit; here it is another program or file"
    commands = [list(copy.argv)] if text is None else _commands(text)
    if not has_script(copy) and any(map(_drops_further_words, commands)):
        yield "the shell does not pass on the words after its quoted line; put them inside the quotes"
    if text and is_shown_with_shell(earlier) and re.search(r"\$\{?1", expanded_part(text)):
        yield "$1 stands for the value of a task only inside the shell of the map; without that shell, write {}"
    line, value = mapped_line(copy.argv), rf"\$1|{VARIABLE}"
    if re.search(value, line) and not re.search(value, expanded_part(line)):
        yield "the values of the tasks fall into a comment, so all tasks do the same; put {} before the #"


def _commands(text: str) -> list[list[str]]:
    """Returns the words of each command of a shell line, without redirections."""
    commands: list[list[str]] = [[]]
    for token in _TOKEN.finditer(text):
        if token["word"] is None:
            commands.append([])
        elif not token["redirection"]:
            commands[-1] += split_words(token["word"])
    return commands


def _drops_further_words(words: Sequence[str]) -> bool:
    """Returns whether a command has `sh -c LINE WORD...` with more words than the line reads, from `$0` on."""
    from_shell = dropwhile(lambda word: posixpath.basename(word) not in ("sh", "bash", "dash", "zsh"), words)
    match list(dropwhile(lambda word: re.fullmatch(_BEFORE_LINE, word), list(from_shell)[1:])):
        case [option, line, *further] if re.fullmatch(r"-[a-z]*c[a-z]*", option):
            read = re.findall(r"\$\{?([0-9@*])", expanded_part(line))
            return "@" not in read and "*" not in read and len(further) > max(map(int, read), default=-1) + 1
    return False


def _script_name(spec: JobSpec) -> str:
    """Returns the name of the script that a command starts; empty if it starts none."""
    if not has_script(spec):
        return ""
    return rough_words(command_line(spec).removeprefix(f"{shlex.join(SCRIPT_START)} "))[0]
