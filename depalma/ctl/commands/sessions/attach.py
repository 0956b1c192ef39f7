"""`attach`: returns to the terminal of an interactive job."""

from __future__ import annotations

import sys

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.commands.sessions.forward import task_of
from depalma.ctl.interactive import attach_when_running
from depalma.ctl.session import CliSession


@command("attach", examples=("depalmactl attach 42", "depalmactl attach last", "depalmactl attach dev"))
@click.argument("target", metavar="JOB[.TASK]|NAME", shell_complete=ids.JOB.shell_complete)
@click.option("--hang-up", "abandoned", hidden=True)
@click.pass_obj
def attach(session: CliSession, /, target: str, abandoned: str | None) -> None:
    """Return to the terminal of an interactive job, with its scrollback.

    Start such a job with `run --detach`. To leave again, press Enter and type ~d, or close the terminal: the job goes
    on. Whoever was attached before is detached.

    It exits with 0 when it is detached, with the job's exit code when that ends, and with 125 if Depalma itself failed.
    """
    if abandoned:
        from depalma.ctl.hang_up import hang_up

        hang_up(session, abandoned)
        return
    session.passes_job_code = True
    if session.structured:
        raise click.UsageError("input and output are the terminal's: leave out -o")
    sys.exit(attach_when_running(session, *task_of(session, target)))
