"""`submit --like JOB`: what is to differ from an earlier job. The master makes the copy."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from depalma.client.job_fields import as_changes
from depalma.client.project.request import paths_from_top
from depalma.ctl.spec.command_words import Command, job_spec
from depalma.ctl.spec.project_options import given_options


def changes_of(ctx: click.Context, job: Mapping[str, Any], command: Command | None, *, upload: bool) -> dict[str, Any]:
    """Returns the fields of the specification that the options, and a new command, change. Errors: click.UsageError."""
    options = ctx.params
    if "asked" not in job:
        raise click.UsageError("this job cannot be copied: it is archived, or the masters are older than 0.4", ctx)
    project = (job.get("asked") or {}).get("project")
    if project and (options["packages"] or options["python"]) and not (options["project"] or options["no_project"]):
        raise click.UsageError(f"to change the packages or the Python of job {job['id']}, give --project too", ctx)
    image = (job.get("asked") or {}).get("image")
    if image and options["image"] is None and any(given_options(options).values()):
        pinned = f"{image['reference']}, digest {image['digest']}"
        raise click.UsageError(
            f"to change the project or the packages of job {job['id']}, give --image too ({pinned})", ctx
        )

    changes = as_changes(job_spec(ctx, command or Command(["unused"]), upload=upload, defaults=False))
    if command is None:
        del changes["kind"], changes["argv"]
        if not options["name"]:
            del changes["name"]
    if options["in_scratch"]:
        changes["cwd"] = ""
    if options["image"] == "":
        changes["image"] = None
    if options["no_project"]:
        changes.setdefault("project", None)
    if project and "project" not in changes:
        directory = project.get("directory", "")
        changes |= paths_from_top(directory, changes.get("outputs", ()), changes.get("checkpoint", ""))
    return changes
