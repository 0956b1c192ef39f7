"""The command lines of the server of a task's terminal, and of its viewers."""

from __future__ import annotations

import os
import sys

from depalma.agent.core.events import LocalAttempt


def on_terminal(argv: list[bytes], attempt: LocalAttempt, directory: str, slot: int) -> list[bytes]:
    """Returns what runs the command of a task on a terminal, if its job asks for one; on several hosts, the first."""
    spec = attempt.job.spec
    if not spec.terminal or (spec.hosts and attempt.ref[1] != spec.first_index):
        return argv
    return [*map(os.fsencode, (*_program("keeper.py", directory, slot), spec.terminal)), *argv]


def viewer(directory: str, slot: int) -> tuple[str, ...]:
    """Returns what attaches its own terminal to that of the task in a slot."""
    return _program("viewer.py", directory, slot)


def _program(name: str, directory: str, slot: int) -> tuple[str, ...]:
    # The socket is a file, which other users' sandboxes do not see, and is not among the files that the user works on.
    path = os.path.join(os.path.dirname(__file__), name)
    return sys.executable, "-I", "-S", path, f"{directory}/spool/{slot}.terminal"
