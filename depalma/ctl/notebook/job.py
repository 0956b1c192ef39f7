"""Makes the job of `depalmactl notebook`."""

from __future__ import annotations

import secrets
import tempfile
from pathlib import Path
from typing import Any

import click

from depalma.client.project.request import default_options, layered, nearest_project, request_of
from depalma.ctl.failures import Failure
from depalma.ctl.notebook import earlier_files, on_host
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession
from depalma.ctl.spec.hub_data import pinned_data
from depalma.ctl.spec.job_options import build_spec, spare_input_jobs, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of
from depalma.ctl.spec.project_options import given_options, image_of, project_errors, project_of
from depalma.model.ports import NOTEBOOK_PORT, NOTEBOOK_TAG

_IDLE_S = 2 * 3600.0
#: JupyterLab, and what `Client()` needs. The agent can lend the latter only to its own version of Python.
_PACKAGES = ("jupyterlab>=4", "msgspec", "blake3", "pyfastcdc", "pathspec")
_PROGRAM = ".depalma/notebook_server.py"
_CHECKPOINT = ".notebooks"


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


def notebook_spec(ctx: click.Context) -> dict[str, Any]:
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
        left_out = earlier_files.gather(root, target)
    except OSError as error:
        raise Failure(f"a file of an earlier notebook cannot be sent: {error}") from error
    if left_out:
        limit = f"the files of earlier notebooks exceed {on_host.MAX_WRITTEN_BYTES >> 20} MiB"
        session.warn(clean(f"{limit}, so these are sent only if the project has them: {listed(left_out, limit=5)}"))
