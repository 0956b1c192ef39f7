"""`result --code`: saves the code that a job ran, and says how to run it again."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

import click

from depalma.client.routes import jobs as job_routes
from depalma.ctl.command import refuse_other_options
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import print_document
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.spec.job_options import checked_output

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AskedJson


def save_code(session: CliSession, job: int, folder: str | None, *, force: bool) -> None:
    """Saves a job's code, and prints the directory. Errors: click.UsageError, Failure, Rejected."""
    from depalma.client.transfers.job_code import fetch_code
    from depalma.errors import ArchiveError

    refuse_other_options(click.get_current_context(), "--code", "--output", "--force")
    directory = Path(checked_output(f"code-{job}" if folder is None else folder))
    asked = session.run(job_routes.job(job))["asked"] or {}
    try:
        session.run(fetch_code(job, directory, force=force))
    except (ArchiveError, OSError) as error:
        raise Failure(str(error), code="not_unpacked") from error
    if session.structured:
        print_document(session, {"job": job, "folder": str(directory)})
        return
    click.echo(clean(str(directory)))
    start = directory / (asked.get("project") or {}).get("directory", "")
    if options := _same_packages(asked, os.path.relpath(directory, start)):
        session.narrate(clean(f"to run it with the packages of job {job}, submit from {start} with: {options}"))


def _same_packages(asked: AskedJson, top: str) -> str:
    """Returns the options of `submit` that run the saved code, whose root is `top`, with the job's packages."""
    project, image = asked.get("project") or {}, asked.get("image")
    words = ["--project", top] if project else []
    if image:
        words += ["--image", image["reference"], *(f"--with={package}" for package in image.get("packages", ()))]
    elif project.get("interpreter"):
        words += ["--python", project["interpreter"]]
    return shlex.join(words)
