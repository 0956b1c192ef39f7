"""Joins a job's command to the entry point of its image. It runs in the launcher, inside the image."""

from __future__ import annotations

import os
import re
import shlex

from depalma.agent.monitor.image_roots import STARTED, STARTER
from depalma.model.shell_variables import DEFINE_EXEC, EXEC

SHELLS = ("sh", "bash", "dash", "ash", "ksh", "zsh")
#: How clients begin the command of a shell line or a script. These have no options that another shell would lack.
_PLAIN_STARTS = (["/bin/sh", "-c"], ["sh", "-c"], ["bash", "-c"])
_OPTION_C = re.compile("-[a-zA-Z]*c[a-zA-Z]*")
_OPTION_WITH_VALUE = re.compile("[-+][a-zA-Z]*[oO][a-zA-Z]*|--rcfile|--init-file")
_PLAIN_WORD = re.compile(r"[\w@%+=:,./-]+")
_USE_OF_ARGUMENT = re.compile(r"\$\{?[@*0-9]")
#: Interpreters that take their first argument for a program in their own language.
_INTERPRETER = re.compile(r"(python|pypy)[\d.]*|Rscript|julia|node|ruby")
#: How a line names the files of a sent script. Without the variable, it would start the starter again, for ever.
_SENT_FILES = "$DEPALMA_SCRATCH/.depalma/"
_REQUIRE_SCRATCH = """if [ -z "${DEPALMA_SCRATCH-}" ]; then
    echo "depalma: the entry point has cleared the task's variables, so the script cannot start;" \\
        "leave the entry point out with --entrypoint ''" >&2
    exit 126
fi
"""


def text_position(words: list[str]) -> int | None:
    """Returns where the text of `bash -lc TEXT` and its like stands, or would stand; None if no shell takes one."""
    for position, word in enumerate(words):
        if os.path.basename(word) in SHELLS:
            options = _shell_options(words[position + 1 :])
            if any(map(_OPTION_C.fullmatch, options)):
                return position + 1 + len(options)
    return None


def _shell_options(words: list[str]) -> list[str]:
    """Returns those of the words after a shell that are its options or their values."""
    count = 0
    while count < len(words) and words[count].startswith(("-", "+")):
        if words[count] == "--":
            return words[: count + 1]
        count += 2 if _OPTION_WITH_VALUE.fullmatch(words[count]) else 1
    return words[:count]


def ignores_arguments(entry_point: list[str]) -> bool:
    """Returns whether an entry point is `sh -c TEXT` with no use of its arguments, as of `ENTRYPOINT python app.py`."""
    return text_position(entry_point) == len(entry_point) - 1 and not _USE_OF_ARGUMENT.search(entry_point[-1])


def drops_words(entry_point: list[str], arguments: list[str]) -> bool:
    """Returns whether an entry point such as `sh -c` gets a text, and then further words which that does not use."""
    if text_position(entry_point) != len(entry_point):
        return False
    words = arguments[len(_shell_options(arguments)) :]
    return len(words) > 1 and not _USE_OF_ARGUMENT.search(words[0])


def is_bare_interpreter(entry_point: list[str]) -> bool:
    """Returns whether an entry point is one such as `python3 -u`, which would read a shell as its source code."""
    has_only_flags = all(re.fullmatch("-[bBEIOqsSu]+", word) for word in entry_point[1:])
    return has_only_flags and _INTERPRETER.fullmatch(os.path.basename(entry_point[0])) is not None


def is_shell_line(command: list[str]) -> bool:
    """Returns whether a command runs a shell line or a script."""
    return _words_in_starter(command) > 0


def _words_in_starter(command: list[str]) -> int:
    """Returns how many leading words of a shell line or script go into the starter; 0 for any other command.

    An entry point may read its arguments, so few are hidden. But `exec $@` or `eval "$@"` would tear apart the text
    of a line, and the values of a map that follow it.
    """
    if not command or os.path.basename(command[0]) not in SHELLS:
        return 0
    for position, word in enumerate(command):
        if word.endswith((".sh", ".bash", ".zsh")):
            return position + 1
        if _OPTION_C.fullmatch(word) and position + 1 < len(command):
            needing_quotes = [place for place, other in enumerate(command) if not _PLAIN_WORD.fullmatch(other)]
            return max([position + 1, *needing_quotes]) + 1
    return 0  # The name of a shell alone may be an argument for the entry point, such as a language or a subcommand.


def arguments_for(entry_point: list[str], command: list[str]) -> list[str]:
    """Returns the words that follow the entry point. Errors: OSError."""
    takes_text = text_position(entry_point) == len(entry_point)
    if not is_shell_line(command):
        # Of `python train.py`, `bash -c` would run only `python`, and succeed.
        options = _shell_options(command)
        rest = command[len(options) :]
        is_program = len(rest) > 1 and _PLAIN_WORD.fullmatch(rest[0])
        return [*options, shlex.join(rest)] if takes_text and is_program else command
    has_right_shell = command[0] != "bash" or "bash" in map(os.path.basename, entry_point)
    if takes_text and command[:-1] in _PLAIN_STARTS and has_right_shell:
        return command[2:]  # The line may use what only this shell has, such as the functions of its login files.

    is_bare_shell = text_position([*entry_point, "-c"]) == len(entry_point) + 1
    if takes_text or is_bare_shell:
        _write_starter(shlex.join(command))
        return [f". {STARTER}"] if takes_text else ["-c", f". {STARTER}"]
    hidden = _words_in_starter(command)
    _write_starter(f'{shlex.join(command[:hidden])} "$@"')
    return [command[0], STARTER, *command[hidden:]]


def _write_starter(line: str) -> None:
    """Writes the starter script, which leaves a mark and then executes `line`.

    No rule can tell whether an entry point runs its arguments, so the monitor looks for the mark.
    """
    check = _REQUIRE_SCRATCH if _SENT_FILES in line else ""
    with open(STARTER, "wb") as starter:
        starter.write(os.fsencode(f"echo $$ >{STARTED}\n{check}{DEFINE_EXEC}\n{EXEC} {line}\n"))
