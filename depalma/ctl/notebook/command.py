"""`notebook`: its options, the job that they make, and what becomes of it when the command ends."""

from __future__ import annotations

import secrets
import sys
import tempfile
from pathlib import Path
from typing import Any

import click

from depalma.client.project.request import default_options, layered, nearest_project, request_of
from depalma.client.routes import jobs
from depalma.ctl import ids
from depalma.ctl.command import command, refuse_other_options
from depalma.ctl.commands.sessions.forward import task_of
from depalma.ctl.failures import Failure
from depalma.ctl.interruptions import attending, watching
from depalma.ctl.notebook import on_host, write_back
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession
from depalma.ctl.spec.flags import OPTION_GROUPS, main_spec_options, spec_options
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.spec.project_options import given_options, image_of, pinned_data, project_errors, project_of
from depalma.model.attempts.ports import NOTEBOOK_PORT, NOTEBOOK_TAG

_IDLE_S = 2 * 3600.0
#: JupyterLab, and what `Client()` needs. The agent can lend the latter only to its own version of Python.
_PACKAGES = ("jupyterlab>=4", "msgspec", "blake3", "pyfastcdc", "pathspec")
_PROGRAM = ".depalma/notebook_server.py"
_CHECKPOINT = ".notebooks"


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
        number = post_job(session, _notebook_spec(ctx))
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


def local_root(ctx: click.Context) -> Path:
    """Returns the directory of this machine that JupyterLab shows a copy of."""
    with project_errors():
        request = request_of(**_project_options(ctx))
    return Path(request.root if request else "").absolute()


def _project_options(ctx: click.Context) -> dict[str, Any]:
    """Returns the options of the notebook's project.

    Unlike other jobs, a notebook gets the nearest project by default, unless that would send the whole home directory.
    """
    found = nearest_project()
    is_home = Path.home().resolve().is_relative_to(found)
    return layered({"project": False if is_home else found}, default_options(), given_options(ctx.params))


def _notebook_spec(ctx: click.Context) -> dict[str, Any]:
    """Uploads the project, the inputs and on_host.py, and returns the spec of a job that runs JupyterLab.

    Without --cwd, the job gets a checkpoint directory for saved files, and the files of earlier notebooks.

    Errors: click.UsageError, Failure.
    """
    session: CliSession = ctx.obj
    usual = {"idle_s": _IDLE_S, "grace_s": on_host.GRACE_S, "tags": (NOTEBOOK_TAG,), "ports": (NOTEBOOK_PORT,)}
    options = combined(ctx, usual, defaults_of(ctx))
    with project_errors():
        wanted = _project_options(ctx)
        request = request_of(**wanted)
    if request is not None and request.root:
        session.narrate(clean(f"the project is {request.root}; --project DIR takes another"))
    elif not ctx.params["no_project"]:
        session.narrate("the notebook gets no project; --project DIR sends a directory with its packages")
    if request is None or request.image or not request.interpreter:
        wanted["packages"] += _PACKAGES
    spare_input_jobs(session, options)
    data = pinned_data(session, options, upload=True)
    image = image_of(session, wanted, None, upload=True, defaults=False)
    project = project_of(session, wanted, None, upload=True, defaults=False)
    command = {"line": f'exec python3 "$DEPALMA_SCRATCH/{_PROGRAM}"'}
    options["inputs"] = [*options["inputs"], f"{on_host.__file__}={_PROGRAM}"]
    spec = build_spec(session, command, options, default_name="notebook", project=project, image=image, data=data)
    # The masters show the variables of a job to nobody, while its command line can be seen in `ps`.
    spec["env"] = spec.get("env", {}) | {on_host.TOKEN_VARIABLE: secrets.token_hex(24)}
    with tempfile.TemporaryDirectory() as earlier:
        if not options["cwd"]:
            spec["checkpoint"] = _CHECKPOINT
            _gather_earlier_files(session, local_root(ctx), Path(earlier))
            options["inputs"].append(f"{earlier}={on_host.EARLIER}")
        stage_files(session, options, spec)
    return spec


def _gather_earlier_files(session: CliSession, root: Path, target: Path) -> None:
    """Copies the files that earlier notebooks wrote into `root` to `target`, which is sent with the new job.

    It warns of those that exceed the size limit.

    Errors: Failure.
    """
    try:
        left_out = write_back.gather_remembered_files(root, target)
    except OSError as error:
        raise Failure(f"a file of an earlier notebook cannot be sent: {error}") from error
    if left_out:
        limit = f"the files of earlier notebooks exceed {on_host.MAX_WRITTEN_BYTES >> 20} MiB"
        session.warn(clean(f"{limit}, so these are sent only if the project has them: {listed(left_out, limit=5)}"))
