"""`exec`: runs a command, or a shell, inside a running task."""

from __future__ import annotations

import sys
from functools import partial

import click

from depalma.ctl import ids
from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.exec_terminal import ExecTerminal, at_terminal
from depalma.ctl.session import CliSession

_NOT_FOUND = 127


@command(
    "exec",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl exec 42                        # a shell in the only task of job 42 that runs",
        "depalmactl exec 42.7 -- nvidia-smi",
        "depalmactl exec 42.7 -- py-spy dump --pid 1234",
        "depalmactl exec 42 -- tensorboard --logdir runs --port 6006  # see `forward`",
        "depalmactl exec -t 42 -- htop",
        "tar c data | depalmactl exec 42 -- tar x",
    ),
)
@click.option(
    "-t/-T",
    "--tty/--no-tty",
    "wants_tty",
    default=None,
    help="Use a terminal, or use none (default: only a shell gets one).",
)
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.argument("words", nargs=-1, metavar="[-- CMD ARG…]", type=click.UNPROCESSED)
@click.pass_obj
def exec_command(session: CliSession, /, target: ids.Target, words: tuple[str, ...], wants_tty: bool | None) -> None:
    """Run a command or a shell inside a running task.

    It has the task's directory, variables and limits, and it ends when the task ends or you leave. You can leave out
    TASK if only one task of the job is running.

    Without a command you get a shell. If it hangs, press Enter and type ~. to leave. Ctrl-C goes to the command.
    Without a terminal, /bin/sh reads commands from stdin, and a second Ctrl-C leaves.

    The exit code is the command's, or 128+n after signal n. It is 126 or 127 if the command cannot start. It is 125 if
    the task ended, the connection stayed lost, or Depalma itself failed.
    """
    session.passes_job_code = True
    name, task = target
    wants_tty = False if wants_tty is None and words else wants_tty
    words = words[1:] if words[:1] == ("--",) else words
    code = run_in_task(session, ids.job_id(session, name), task, words, wants_tty=wants_tty)
    if code == _NOT_FOUND and words and "/" not in words[0]:
        # A package need not be called like its program, and one of that name may be a stranger's.
        install = f"depalmactl exec {name if task is None else f'{name}.{task}'} -- pip install PACKAGE"
        session.narrate(f"note: if a program of a Python package is missing, add it to this task: {install}")
    sys.exit(code)


def run_in_task(session: CliSession, job: int, task: int | None, words: tuple[str, ...], wants_tty: bool | None) -> int:
    """Runs a command inside a running task, connected to our standard streams, and returns its exit code.

    `wants_tty=None` gives the command a terminal if stdin is one. If the user leaves the session, this process exits.
    """
    from depalma.client.sessions.exec import ask

    on_tty = at_terminal() if wants_tty is None else wants_tty
    return ExecTerminal(session, on_tty=on_tty).run(partial(ask, job, task, words))
