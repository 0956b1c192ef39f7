"""`attach`: returns to the terminal of an interactive job."""

from __future__ import annotations

import sys

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.interactive import attach_when_running
from depalma.ctl.session import CliSession


@command("attach", examples=("depalmactl attach 42", "depalmactl attach last"))
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.pass_obj
def attach(session: CliSession, /, target: ids.Target) -> None:
    """Return to the terminal of an interactive job, with its scrollback.

    Start such a job with `run --detach`. To leave again, press Enter and type ~d, or close the terminal: the job goes
    on. Whoever was attached before is detached.

    It exits with 0 when it is detached, with the job's exit code when that ends, and with 125 if Depalma itself failed.
    """
    session.passes_job_code = True
    if session.structured:
        raise click.UsageError("input and output are the terminal's: leave out -o")
    name, task = target
    sys.exit(attach_when_running(session, ids.job_id(session, name), task))
