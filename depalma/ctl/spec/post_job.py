"""Posts the job of any command that submits one."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import submissions
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.spec.bash_functions import with_functions
from depalma.ctl.spec.unknown_targets import warn_of_unknown_places

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobCreatedJson


def post_job(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits a job with the exported functions of Bash, says where it runs, and returns its id."""
    from depalma.model.submit_directory import scratch_statement  # `attach` imports this module, and needs no specs.

    warn_of_unknown_places(session, [spec])
    answer, _ = session.post_with_uploads(submissions.submit, with_functions(spec, os.environ))
    if not (spec.get("cwd") or spec.get("image")):
        answer.setdefault("directory", scratch_statement(has_project=bool((spec.get("project") or {}).get("source"))))
    return accepted(session, answer)


def accepted(session: CliSession, answer: JobCreatedJson) -> int:
    """Handles the answer to a submission: says where the job runs and what the leader adds, and returns its id.

    The cluster is known to exist by then, so later requests keep retrying while it has no leader.
    """
    session.be_patient()
    directory = answer.get("directory")
    # A job that loses its directory always says so, also under `sbatch`, which is otherwise as quiet as Slurm.
    if directory and (answer.get("lacks_directory") or not session.quiet):
        click.echo(f"job {answer['id']} {clean(directory)}", err=True)
    if answer.get("warning"):
        session.warn(clean(answer["warning"]))
    if answer.get("note"):
        session.narrate(f"note: {clean(answer['note'])}")
    return answer["id"]


def post_tasks(session: CliSession, job: int, arguments: Sequence[str]) -> int:
    """Adds a task for each argument to an open job, and returns the index of the first."""
    from depalma.ctl.spec.job_options import payload_of  # `attach` imports this module, and needs no options.

    body = {"arguments": payload_of(session, arguments), "count": len(arguments)}
    return session.post_with_uploads(partial(submissions.add_tasks, job), body)
