"""`notebook`: its options, and what becomes of the job when the command ends."""

from __future__ import annotations

import sys
from typing import Any

import click

from depalma.client.routes import jobs
from depalma.ctl import ids
from depalma.ctl.command import command, refuse_other_options
from depalma.ctl.commands.forward import task_of
from depalma.ctl.failures import Failure
from depalma.ctl.interruptions import attending, watching
from depalma.ctl.notebook.job import local_root, notebook_spec
from depalma.ctl.session import CliSession
from depalma.ctl.spec.flags import OPTION_GROUPS, main_spec_options, spec_options
from depalma.ctl.spec.post_job import post_job
from depalma.model.ports import NOTEBOOK_TAG


@command(
    "notebook",
    option_groups=OPTION_GROUPS,
    main_options=main_spec_options("--with", "--data", "--idle"),
    examples=(
        "depalmactl notebook --gpus 1",
        "depalmactl notebook --with matplotlib --memory 32G --idle 8h",
        "depalmactl notebook 42                    # return to it, also from another machine",
    ),
)
@spec_options("notebook")
@click.argument("job", required=False, metavar="[JOB]", shell_complete=ids.JOB.shell_complete)
@click.pass_context
def notebook(ctx: click.Context, /, job: str | None, **_options: Any) -> None:
    """Start JupyterLab on the cluster with your project, and open it in a browser.

    The project is that of the current directory, and --idle is 2h unless you change it. What you save, and up to
    100 MiB of what cells write, is stored in the cluster and copied back into your directory.

    Ctrl-C ends the job. If the terminal closes, it goes on. With JOB you return to it, and Ctrl-C only leaves.
    If that job has ended, its files are fetched, and `notebook` without JOB opens them again.
    """
    from depalma.ctl.notebook.connection import NotebookConnection

    session: CliSession = ctx.obj
    root = local_root(ctx)
    if job is None:
        number = post_job(session, notebook_spec(ctx))
        presence = attending(session, number, way_back=f"depalmactl notebook {number}")
    else:
        refuse_other_options(ctx, "JOB", "--project", "--no-project")
        number = _existing(session, job)
        presence = watching([number], way_back=f"depalmactl notebook {number}")
    connection = NotebookConnection(session, number, root)
    try:
        with presence:
            code = connection.attend()
    except SystemExit:  # This is how `presence` ends after a signal.
        connection.look_once_more()
        raise
    sys.exit(code)


def _existing(session: CliSession, text: str) -> int:
    """Returns the id of a notebook job. Errors: Failure, Rejected."""
    number, _ = task_of(session, text)
    if NOTEBOOK_TAG not in session.run(jobs.job(number))["tags"]:
        raise Failure(f"job {number} is not a notebook; to reach a server in it: depalmactl forward {number}")
    session.be_patient()
    return number
