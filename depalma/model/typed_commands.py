"""Turns the `argv` of a job back into the command that its user typed, and an edited command into `argv`. [pure]

The typed text is not stored, because a new field would keep every job from older agents.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from functools import lru_cache

from depalma.model.jobs import SCRIPT_START, JobSpec, shown_argv
from depalma.model.map_template import ASSIGN, REPLACEMENT, edited_line, original_line
from depalma.model.shell_lines import shell_for

_SHELLS = (("/bin/sh", "-c"), ("bash", "-c"))
#: What follows the shell line in the `argv` of a map.
_MAP_ARGUMENTS = ("sh", "{}")
_EXEC_SCRIPT = shlex.join(["exec", *SCRIPT_START]) + " "
#: Longer lines are not analysed, because a list shows thousands of jobs.
_MAX_CHARACTERS = 2_000


def command_line(spec: JobSpec) -> str:
    """Returns the command as it was typed, with the quotes that a shell needs."""
    return shell_line(spec.argv) or _joined(shown_argv(spec))


def shell_line(argv: tuple[str, ...]) -> str:
    """Returns the line around which `submit` or `map` has put a shell; empty for any other command."""
    is_wrapped = len(argv) > 2 and argv[:2] in _SHELLS and argv[3:] in ((), _MAP_ARGUMENTS)
    return _unwrapped(argv) if is_wrapped and len(argv[2]) <= _MAX_CHARACTERS and argv[2].isprintable() else ""


@lru_cache(maxsize=1024)
def _unwrapped(argv: tuple[str, ...]) -> str:
    shell, _, line, *map_arguments = argv
    if map_arguments:
        return original_line(line).removeprefix(_EXEC_SCRIPT).removeprefix("exec ")
    return line if shell == "/bin/sh" or shell_for(line) == shell else ""


def has_script(spec: JobSpec) -> bool:
    """Returns whether the command starts a script that was sent with the job."""
    return spec.argv[:3] == SCRIPT_START or (spec.argv[3:] == _MAP_ARGUMENTS and _EXEC_SCRIPT in spec.argv[2])


def edited_argv(spec: JobSpec, text: str) -> tuple[str, ...]:
    """Returns the `argv` for a copy of a job, given an edited form of its `command_line`. Errors: ValueError."""
    text, earlier = text.strip(), command_line(spec)
    if not text:
        raise ValueError("it is empty")
    if text == earlier:
        return spec.argv
    keeps_script = has_script(spec) and text.split()[0] == earlier.split()[0]
    if not shell_line(spec.argv) and (words := _plain_words(text, is_map=spec.arguments is not None)):
        return (*SCRIPT_START, *words) if keeps_script else words
    if keeps_script:
        text = f"{shlex.join(SCRIPT_START)} {text}"
    if spec.arguments is None and not spec.open:
        return shell_for(text), "-c", text
    # Without `exec` the shell would stay as the task's first process, and get the signals that are for the program.
    was_program = spec.argv[3:] == _MAP_ARGUMENTS and re.match(r'(eval "\$1"; )?exec ', spec.argv[2])
    if was_program and _plain_words(REPLACEMENT.sub("x", text), is_map=False):
        text = f"exec {text}"
    line = edited_line(spec.argv[2] if spec.argv[3:] == _MAP_ARGUMENTS else "", text)
    return shell_for(line), "-c", line, *_MAP_ARGUMENTS


def with_columns(earlier: tuple[str, ...], argv: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the `argv` that gives a program the columns of an earlier map, and not their assignments as a text.

    Errors: ValueError.
    """
    has_assignments = earlier[3:] == _MAP_ARGUMENTS and earlier[2].startswith(ASSIGN)
    is_shell_line = argv[:2] in _SHELLS and argv[:3] != SCRIPT_START
    if is_shell_line or not has_assignments:
        return argv
    return "/bin/sh", "-c", edited_line(earlier[2], f"exec {_joined(argv)}"), *_MAP_ARGUMENTS


def _plain_words(text: str, *, is_map: bool) -> tuple[str, ...]:
    """Returns the words of a text that needs no shell; otherwise nothing."""
    if is_map and any(match[0] != "{}" for match in REPLACEMENT.finditer(text)):
        return ()
    try:
        words = tuple(shlex.split(text))
    except ValueError:  # The shell has forms of quoting that `shlex` lacks.
        return ()
    return words if _joined(words) == text and "=" not in words[0] else ()


def _joined(words: Sequence[str]) -> str:
    """Does what `shlex.join` does, but leaves `{}` and `{port}` bare: a shell passes them on as they are."""
    return " ".join(word if re.fullmatch(r"([\w@%+=:,./-]|\{\w*\})+", word) else shlex.quote(word) for word in words)
