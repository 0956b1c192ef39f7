"""Turns the `argv` of a job back into the command that its user typed, and reads an edited command. [pure]

The typed text is not stored, because a new field would keep every job from older agents.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from depalma.model.jobs import SCRIPT_START, JobSpec, shown_argv
from depalma.model.map_preambles import ASSIGN, KEEP, preamble_of, without_preamble
from depalma.model.map_template import REPLACEMENT, VARIABLE, original_line
from depalma.model.shell_lines import (
    begins_with_argument,
    has_operators,
    may_need_expanding,
    names_no_program,
    shell_for,
    shell_syntax,
    split_words,
)

#: A shell line, or the words of a program or script. Its replacement strings are still in it.
TypedCommand = str | tuple[str, ...]

_SHELLS = (("/bin/sh", "-c"), ("bash", "-c"))
_ONLY_IN_SHELLS = frozenset({".", "source", "eval", "exec", "exit", "cd", "command"})
#: Commands of the shell that do next to nothing with plain words, and that many entry points have too.
ALSO_SUBCOMMANDS = ("eval", "export", "help", "set", "test")
#: What follows the shell line in the `argv` of a map.
_MAP_ARGUMENTS = ("sh", "{}")
_EXEC_SCRIPT = shlex.join(["exec", *SCRIPT_START]) + " "
_WRITE_THE_LINE = (
    f"write only the line, without {ASSIGN.strip()} or {KEEP.strip()} or a shell around it, "
    'and with {}, {1}, {2} and so on in place of "$1", "${_1}" and "${_2}"'
)
#: Whatever may be a replacement string, also one that names a column. Blocks of a shell or of awk have `$` or `;`.
_BRACES = re.compile(r"\{\}|(?<!\$)\{[^{}$;\n]*\}")
#: Longer lines are not analysed, because a list shows thousands of jobs.
_MAX_CHARACTERS = 2_000


def command_line(spec: JobSpec) -> str:
    """Returns the command as it was typed, with the quotes that a shell needs."""
    return shell_line(spec) or _joined(shown_argv(spec))


def shell_line(spec: JobSpec) -> str:
    """Returns the line around which `submit` or `map` has put a shell; empty for any other command."""
    argv = spec.argv
    is_wrapped = len(argv) > 2 and argv[:2] in _SHELLS and argv[3:] in ((), _MAP_ARGUMENTS)
    if not is_wrapped or len(argv[2]) > _MAX_CHARACTERS or not argv[2].isprintable():
        return ""
    arguments = spec.arguments.inline if spec.arguments else b""  # Those in a blob may have any number of columns.
    return _unwrapped(argv, has_one_column=bool(arguments) and b" _2=" not in arguments)


@lru_cache(maxsize=1024)
def _unwrapped(argv: tuple[str, ...], *, has_one_column: bool) -> str:
    """Returns the line that was typed for a command of the form `SHELL -c LINE`; empty if it cannot be recovered.

    A `bash -c` around a line that needs no bash is the user's own, and is not removed.
    """
    shell, _, line, *map_arguments = argv
    if map_arguments:
        typed = original_line(line, has_one_column=has_one_column)
        return typed.removeprefix(_EXEC_SCRIPT).removeprefix("exec ") if _maps_program(argv) else typed
    return line if shell == "/bin/sh" or shell_for(line) == shell else ""


def is_shell_line(spec: JobSpec) -> bool:
    """Returns whether the command was typed as a line for a shell, rather than as words."""
    return bool(shell_line(spec)) and not _maps_program(spec.argv)


def _maps_program(argv: tuple[str, ...]) -> bool:
    """Returns whether `argv` is a map of a program with arguments, which `map` has wrapped as `exec PROGRAM …`.

    A line with a redirection or another operator does not count, because its `exec` is one that the user has typed.
    """
    line = mapped_line(argv)
    return line.startswith("exec ") and not has_operators(line)


def mapped_line(argv: tuple[str, ...]) -> str:
    """Returns the shell line of a map, with variables for its values; empty for any other command."""
    return without_preamble(argv[2]) if argv[3:] == _MAP_ARGUMENTS else ""


def has_script(spec: JobSpec) -> bool:
    """Returns whether the command starts a script that was sent with the job."""
    is_wrapped = len(spec.argv) > 2 and spec.argv[:2] in _SHELLS
    return is_wrapped and SCRIPT_START[2] in spec.argv[2]


def edited_command(spec: JobSpec, text: str, *, has_image: bool) -> TypedCommand:
    """Returns the command for a copy of a job, given an edited form of the job's `command_line`.

    The text is read as words or as a shell line, where possible as the earlier command was. `has_image` says whether
    the copy runs in an image, whose entry point takes words. Errors: ValueError.
    """
    text, earlier = text.strip(), command_line(spec)
    if not text:
        raise ValueError("it is empty")
    if text == earlier:
        return spec.argv
    keeps_script = has_script(spec) and rough_words(text)[0] == rough_words(earlier)[0] and SCRIPT_START[2] not in text
    was_program = _maps_program(spec.argv)
    if has_image and not keeps_script and (words := _words_in_image(text, "" if is_shell_line(spec) else earlier)):
        return words
    words = _plain_words(text)
    if words and (not shell_line(spec) or (was_program and not REPLACEMENT.search(text))):
        return (*SCRIPT_START, *words) if keeps_script else words
    if ASSIGN in text and spec.arguments is not None:  # It would run the values as commands.
        raise ValueError(_WRITE_THE_LINE)
    if keeps_script:
        text = f"{shlex.join(SCRIPT_START)} {text}"
    # Without `exec` the shell would stay as the task's first process, and get the signals that are for the program.
    return f"exec {text}" if was_program and words else text


def is_shown_with_shell(spec: JobSpec) -> bool:
    """Returns whether a map is shown with the shell and variables that `map` has made, as when it has line breaks."""
    return bool(mapped_line(spec.argv)) and not shell_line(spec)


def check_shell_of_map(earlier: JobSpec, command: TypedCommand) -> None:
    """Refuses the edited command of a map if it keeps the map's shell wrapper in a form that cannot work.

    The wrapper works only if it is whole: `sh -c 'eval "$1"; LINE' sh {}`. Its line can take no new replacement string.
    Errors: ValueError.
    """
    text = command if isinstance(command, str) else " ".join(command)
    shell_and_line = text.rpartition(" " + " ".join(_MAP_ARGUMENTS))[0]
    has_shell = bool(re.match(r"[^\n]*sh(?: -\w+)* -\w*c ", shell_and_line))
    preamble = preamble_of(earlier.argv[2]) if len(earlier.argv) > 2 else ""
    has_variables = bool(preamble) and bool(preamble.partition(";")[0] in text or re.search(VARIABLE, text))
    if has_variables:
        is_whole = not isinstance(command, str) and command[3:] == _MAP_ARGUMENTS and command[2].startswith(preamble)
        if not (has_shell and is_whole) or _derived_values(text) - _derived_values(earlier.argv[2]):
            raise ValueError(_WRITE_THE_LINE)
    # Any new braces count, because the names of the columns are in the arguments, which may be in a blob.
    is_earlier_shell = has_shell and (has_variables or is_shown_with_shell(earlier))
    if is_earlier_shell and Counter(_BRACES.findall(shell_and_line)) - Counter(_BRACES.findall(earlier.argv[2])):
        raise ValueError(_WRITE_THE_LINE)


def _derived_values(line: str) -> set[str]:
    """Returns the variables such as `_1_noext`, which the arguments of a map have only if its command uses them."""
    return {match[1] for match in re.finditer(VARIABLE, line) if not match[1].removeprefix("_").isdigit()}


def _words_in_image(text: str, earlier_words: str) -> tuple[str, ...]:
    """Returns the words that an edited command passes to an image's entry point; empty if it is a shell line.

    A text such as `lr=0.1 data.csv` can be read either way, and is then read as the earlier command was.
    `earlier_words` is that command, or empty if it was a shell line. Errors: ValueError.
    """
    syntax = shell_syntax(text)
    if begins_with_argument(text):
        if not (begins_with_argument(earlier_words) or names_no_program(text)):
            return ()
        if syntax:
            raise ValueError(f"these words go to the image's entry point, so no shell reads the '{syntax}' among them")
        return split_words(text)
    if syntax or may_need_expanding(REPLACEMENT.sub("x", text)):
        return ()
    return split_words(text) if earlier_words or start_of(text) in ALSO_SUBCOMMANDS else ()


def rough_words(text: str) -> list[str]:
    """Splits a text at blanks and operators, also within quotes."""
    return re.split(r"[\s|&;<>()`]+", text)


def start_of(text: str) -> str:
    """Returns the first word of a text; of a setting only its name, with the `=`."""
    return "".join(re.findall(r"^[^\s=]*=?", text))


def command_in(argv: tuple[str, ...]) -> TypedCommand:
    """Returns the typed command for an `argv`: the line if `argv_of` has wrapped one, and otherwise the words.

    A line with replacement strings stays wrapped, because clients send such a line as a text and never as an `argv`.
    """
    line = argv[-1]
    is_wrapped = argv[:-1] in _SHELLS and argv == argv_of(line)
    return line if is_wrapped and not REPLACEMENT.search(line) else argv


def argv_of(command: TypedCommand, edited: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Returns the `argv` that runs a typed command outside of a map: words as they are, and a line with `SHELL -c`.

    If the command is an edit of an earlier job's, `edited` is the `argv` of that job.
    """
    if not isinstance(command, str):
        return command
    # Bash stays even if the line no longer needs it, since it may have activated an environment through BASH_ENV.
    return "bash" if edited[:2] == ("bash", "-c") else shell_for(command), "-c", command


def _plain_words(text: str) -> tuple[str, ...]:
    """Returns the words of a text that is only a quoted program with arguments; empty if the text needs a shell."""
    try:
        words = tuple(shlex.split(text))
    except ValueError:  # The shell has forms of quoting that `shlex` lacks.
        return ()
    is_plain = _joined([REPLACEMENT.sub("x", word) for word in words]) == REPLACEMENT.sub("x", text)
    is_program = not re.match(r"\w+=", words[0]) and words[0] not in _ONLY_IN_SHELLS
    return words if is_program and (is_plain or _joined(words) == text) else ()


def _joined(words: Sequence[str]) -> str:
    """Does what `shlex.join` does, but leaves `{}` and `{port}` bare: a shell passes them on as they are."""
    return " ".join(word if re.fullmatch(r"([\w@%+=:,./-]|\{\w*\})+", word) else shlex.quote(word) for word in words)
