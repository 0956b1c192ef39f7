"""Posts the job of any command that submits one.

It warns of groups, hosts and mail that the job asks for and the cluster lacks. That is no refusal, since they may be
added later.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import hosts as host_routes
from depalma.client.routes import submissions
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession
from depalma.ctl.spec.bash_functions import with_functions

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobCreatedJson


def post_job(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits a job with the exported functions of Bash, says where it runs, and returns its id."""
    from depalma.model.data.submit_directory import (
        scratch_statement,  # `attach` imports this module, and needs no specs.
    )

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


def warn_of_unknown_places(session: CliSession, specs: Sequence[Mapping[str, Any]]) -> None:
    """Warns once of each group or host that the specs name and the cluster lacks, and of mail that will not be sent.

    The cluster is asked only if a spec names any of these.
    """
    # A script for Slurm asks for the mail of the cluster that it was written for.
    if any(spec.get("mail_type") and not spec.get("slurm_script") for spec in specs):
        _warn_if_no_mail(session)
    wanted = {
        (kind, spec[field])
        for spec in specs
        for kind, field in (("group", "group"), ("host", "on_host"))
        if spec.get(field)
    }
    hosts = session.run(host_routes.hosts()) if wanted else []
    known = {"host": {host["name"] for host in hosts}, "group": {group for host in hosts for group in host["groups"]}}
    for kind, name in sorted(wanted):
        if name not in known[kind]:
            names = {one.lower(): one for one in sorted(known[kind])}
            from difflib import get_close_matches

            near = get_close_matches(name.lower(), names, n=1)
            hint = (
                f"did you mean {names[near[0]]}?"
                if near
                else f"there are: {listed(names.values(), limit=10) or 'none'}"
            )
            session.warn(f"there is no {kind} {clean(name)} ({hint}); the job waits until there is")


def _warn_if_no_mail(session: CliSession) -> None:
    """Warns if the cluster has no mail server."""
    status = session.run(submissions.mail_status())
    if status is None or not status["enabled"]:
        session.warn("no mail will be sent: an administrator has to set `smtp` in the cluster file")
