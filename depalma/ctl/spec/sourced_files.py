"""Warns if /bin/sh is to run `. FILE ARGUMENT`, in a command or in a file that the command sources.

Dash, the /bin/sh of Debian and Ubuntu, drops the argument. `. activate NAME` then gives conda's base, and succeeds.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

import click

from depalma.model.shell_lines import has_dot_with_arguments, shell_for

_DOT_OR_CD = r"""(?<![^\s;&|(\\])(\.|cd)[ \t]+((?:"[^"]*"|'[^']*'|\\ |[^\s;&|)"'])+)"""
_READ_CHARACTERS = 64 * 1024
_MAX_DIRECTORIES = 4


def warn_of_dropped_arguments(ctx: click.Context, text: str) -> None:
    """Checks a shell line, or a script that names no interpreter."""
    starts = [ctx.params.get("cwd") or ".", ctx.params.get("project") or "."]
    with suppress(OSError):  # A directory that is gone here need not keep the command from running on a host.
        for name, code in _with_sourced_files(text, starts):
            if re.search(r"\.[ \t]", code) and has_dot_with_arguments(code) and shell_for(text) != "bash":
                ctx.obj.warn(
                    f"{name} has `. FILE ARGUMENT`, whose arguments the /bin/sh of Debian and Ubuntu drops; "
                    "write `source` instead of `.` in the command, so that bash runs it"
                )
                return


def _with_sourced_files(text: str, starts: list[str]) -> Iterator[tuple[str, str]]:
    """Yields the name and text of a command, and of each local file that it reads with `.`, also through others.

    `starts` are the directories in which the command may begin.
    """
    pending = deque([("the command", text, starts)])
    seen: set[str] = set()
    while pending:
        name, code, directories = pending.popleft()
        yield name, code
        for command, word in re.findall(_DOT_OR_CD, code.replace("\0", "")):
            target = os.path.expanduser(os.path.expandvars(re.sub(r"""['"\\]""", "", word)))
            paths = {os.path.realpath(os.path.join(directory, target)) for directory in directories}
            if command == "cd":
                if entered := list(filter(os.path.isdir, paths)):
                    # A subshell or `cd -` may undo it, so the latest directories stay candidates too.
                    directories = [*[*entered, *directories][:_MAX_DIRECTORIES], *starts]
                continue
            for path in sorted(paths - seen):
                seen.add(path)
                if os.path.isfile(path) and os.access(path, os.R_OK):
                    with open(path, encoding="utf-8", errors="replace") as file:
                        pending.append((target, file.read(_READ_CHARACTERS), directories))
