"""Runs a command on a terminal of its own, to which viewers attach."""

from __future__ import annotations

import os
import sys
from functools import partial

from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan, Process, Role


class TerminalFeature(Feature):
    """Of a job over several hosts, only the first member gets a terminal."""

    def add_to(self, plan: LaunchPlan) -> None:
        if plan.spec.terminal:
            plan.wrappers.append(partial(_on_terminal, _program("keeper.py", plan)))


def viewer(plan: LaunchPlan) -> Process:
    """Returns what attaches its own terminal to that of a task. Like the keeper, it runs outside of any image."""
    return Process(Role.SESSION, _program("viewer.py", plan), {}, cwd="/")


def _on_terminal(keeper: tuple[str, ...], process: Process) -> Process:
    """Wraps a task's command in the terminal server `keeper`. In a job over several hosts, only the first gets it."""
    if process.role is not Role.COMMAND or process.attempt is None:
        return process
    spec = process.attempt.job.spec
    if spec.hosts and process.attempt.ref[1] != spec.first_index:
        return process
    return process._replace(argv=[*keeper, spec.terminal, *process.argv])


def _program(name: str, plan: LaunchPlan) -> tuple[str, ...]:
    """Returns the command line of the terminal server or its viewer, with the socket at which the two meet."""
    # The socket is a file, which other users' sandboxes do not see, and is not among the files that the user works on.
    path = os.path.join(os.path.dirname(__file__), name)
    return sys.executable, "-I", "-S", path, f"{plan.directory}/spool/{plan.slot}.terminal"
