"""`--like JOB` of `submit` and `run`: what is to differ from an earlier job. The master makes the copy."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click
import msgspec

from depalma.client.project.request import paths_from_top
from depalma.client.routes import jobs, submissions
from depalma.client.submission.job_fields import as_changes
from depalma.ctl import ids
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import Command, job_spec
from depalma.ctl.spec.earlier_job import EARLIER_JOB, EarlierJob
from depalma.ctl.spec.post_job import accepted, warn_of_unknown_places
from depalma.model.jobs import Project
from depalma.model.software.images import Image

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson

LIKE = click.option(
    "--like", metavar="JOB[.TASK]", help="Submit this job or task again. Other options, or a command, change the copy."
)


class Earlier(NamedTuple):
    """The job, and perhaps the one task of it, that `--like` names."""

    job: JobViewJson
    task: int | None

    @property
    def task_count(self) -> int:
        """How many tasks are copied. A task brings the rest of its gang."""
        gang = (self.job["asked"] or {}).get("gang", 0)
        return int(self.job["tasks"]["total"] if self.task is None or gang < 0 else gang or 1)

    def request(self, changes: dict[str, Any]) -> dict[str, Any]:
        """Returns the body of the request for a copy with these changes of the spec."""
        return {"changes": changes} if self.task is None else {"changes": changes, "task": self.task}


def find_earlier(session: CliSession, like: str) -> Earlier:
    """Reads the value of `--like`. Errors: click.BadParameter, Rejected."""
    job, task = ids.TARGET.with_ids(session, ids.TARGET.convert(like, None, None))
    return Earlier(session.run(jobs.job(job)), task)


def post_copy(session: CliSession, earlier: Earlier, changes: dict[str, Any]) -> int:
    """Submits the copy, says if it lacks the user's edits, and returns its id."""
    from depalma.client.jobs.outdated_inputs import notes_on_inputs
    from depalma.client.jobs.outdated_projects import notes_on_edits

    warn_of_unknown_places(session, [changes])
    job = earlier.job["id"]
    body = earlier.request(changes)
    copy = accepted(session, session.post_with_uploads(partial(submissions.submit_like, job), body))
    project = (earlier.job["asked"] or {}).get("project") or {}
    if (changes.get("project", project) or {}).get("source") == project.get("source"):
        for note in session.run(notes_on_edits([job], earlier.task)):
            session.warn(clean(note))
    for note in session.run(notes_on_inputs([copy])):
        session.warn(clean(note))
    return copy


def _inherited(job: JobViewJson, options: Mapping[str, Any], command: Command | None) -> EarlierJob:
    """Returns what a copy with these options and this new command keeps of a job."""
    asked = job["asked"]
    if asked is None:
        return EarlierJob()
    image, project = asked.get("image"), asked.get("project")
    keeps_image = options["image"] is None
    tells_of_entry_point = asked.get("has_script")
    needs_project = command and command.script and not options["no_project"]
    return EarlierJob(
        image=msgspec.convert({**image, "platforms": ()}, Image) if image and keeps_image else None,
        skipped_entry_point=image.get("skips_entry_point", False) if image and tells_of_entry_point else None,
        project=msgspec.convert(project, Project) if project and needs_project else None,
        cwd="" if options["in_scratch"] else asked.get("cwd", ""),
    )


def changes_of(ctx: click.Context, job: JobViewJson, command: Command | None, *, upload: bool) -> dict[str, Any]:
    """Returns the fields of the specification that the options, and a new command, change. Errors: click.UsageError."""
    options = ctx.params
    project = (job["asked"] or {}).get("project")
    image = (job["asked"] or {}).get("image")
    if image and options["image"] is None:
        if project and options["python"] and not (options["project"] or options["no_project"]):
            raise click.UsageError(f"to change the Python of job {job['id']}, give --project too", ctx)
    elif project and (options["packages"] or options["python"]) and not (options["project"] or options["no_project"]):
        raise click.UsageError(f"to change the packages or the Python of job {job['id']}, give --project too", ctx)
    earlier = options[EARLIER_JOB] = _inherited(job, options, command)

    if upload:
        from depalma.client.routes.storage import spare

        ctx.obj.run(spare([job["id"]]))
    changes = as_changes(job_spec(ctx, command or Command(["unused"]), upload=upload, defaults=False))
    if command is None:
        del changes["kind"], changes["argv"]
    if not options["name"] and (command is None or changes["name"] == command.name):
        del changes["name"]  # The master keeps a name that was chosen, and replaces a default one.
    if not options["reuse"]:  # A copy with --no-reuse is sealed only if its job was.
        changes.pop("reuse", None)
    if options["in_scratch"]:
        changes["cwd"] = ""
    if earlier.image is not None and changes.get("image") == msgspec.to_builtins(earlier.image):
        del changes["image"]  # The master keeps an image that is not named.
    if options["image"] == "":
        changes["image"] = None
    if options["no_project"]:
        changes.setdefault("project", None)
    if project and "project" not in changes:
        directory = project.get("directory", "")
        changes |= paths_from_top(directory, changes.get("outputs", ()), changes.get("checkpoint", ""))
    return changes
