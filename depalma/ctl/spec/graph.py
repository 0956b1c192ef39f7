"""`submit -f`: a YAML file of jobs that wait for each other."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec.structs import replace

from depalma.client.jobs.named_jobs import spare_sources
from depalma.client.project.client_projects import ClientProjects
from depalma.client.routes import submissions
from depalma.client.submission import submit_directory
from depalma.client.submission.graph_entries import with_keywords
from depalma.client.submission.graphs import GraphError, GraphFile, specs_of
from depalma.client.submission.job_fields import UPLOADED
from depalma.client.submission.specs import PreparedJob
from depalma.client.submission.submitting import stored
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import clean, count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.dry_run import show_graph_trial
from depalma.ctl.spec.job_options import keywords_of, stage_files
from depalma.ctl.spec.option_layers import combined, defaults_of
from depalma.ctl.spec.post_job import warn_of_unknown_places
from depalma.ctl.spec.project_options import given_options, project_errors
from depalma.errors import ConfigError
from depalma.model.jobs import MAX_GRAPH, JobSpec

_BESIDE_A_FILE = frozenset(
    ("graph", "wait", "dry_run", "reuse", "project", "packages", "python", "no_project", "image", "entrypoint")
)


def submit_file(
    ctx: click.Context, session: CliSession, path: str, words: tuple[str, ...], *, wait: bool, dry_run: bool
) -> None:
    """Submits the jobs of the file, all or none, and prints their ids in its order; or says which would run."""
    typed = {name for name in ctx.params if ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE}
    if words or typed - _BESIDE_A_FILE:
        allowed = "no command, no other option than --wait, --dry-run, --reuse and those of the project"
        raise click.UsageError(f"with -f everything about the jobs stands in the file: {allowed}", ctx)
    specs = _specs(ctx, session, Path(path))
    warn_of_unknown_places(session, list(specs.values()))
    if dry_run:
        show_graph_trial(session, session.post_with_uploads(submissions.graph_trial, {"jobs": list(specs.values())}))
        return
    answer, _ = session.post_with_uploads(submissions.submit_graph, {"jobs": list(specs.values())})
    ids = answer["ids"]
    for warning in answer.get("warnings", ()):
        session.warn(clean(warning))

    for line in answer.get("directories", ()):
        session.narrate(clean(line))
    if not session.structured:
        show_ids(session, ids)
        listed = ", ".join(f"{name} {job}" for name, job in zip(specs, ids, strict=True))
        session.narrate(f"submitted {count(len(ids), 'job')}: {listed}")
    elif not wait:
        jobs = [{"name": name, "id": job} for name, job in zip(specs, ids, strict=True)]
        show_value(session, {"jobs": jobs}, [], key="jobs")
    if wait:
        session.be_patient()
        from depalma.ctl.commands.watching.wait import wait_and_exit

        wait_and_exit(session, ids)


def _specs(ctx: click.Context, session: CliSession, path: Path) -> dict[str, dict[str, Any]]:
    """Returns the jobs of the file by name, as the API takes them, after their files were uploaded."""
    options = combined(ctx, defaults_of(ctx))
    defaults = {name: value for name, value in keywords_of(session, options).items() if name not in UPLOADED}
    document, prepared_jobs = _read(ctx, path, defaults)
    session.run(spare_sources(one for job in prepared_jobs.values() for one in job.spec.after))
    files: dict[str, Any] = {}  # The default files are uploaded once for all jobs.
    stage_files(session, options, files)

    def upload_all() -> list[JobSpec]:
        """Uploads what each job of the file needs, such as its project, and returns the jobs' specs in order."""
        cluster = " ".join(session.connection.masters)
        projects = ClientProjects(cluster, given_options(ctx.params), session.narrate, session.warn)
        return [session.run(stored(projects.attach(job, session.run, in_loop=True))) for job in prepared_jobs.values()]

    specs = {}
    with project_errors():
        for name, spec in zip(prepared_jobs, session.upload(upload_all), strict=True):
            entry = with_keywords(document["jobs"][name])
            default_files = {field: file for field, file in files.items() if field not in entry}
            needs_scratch = entry.get("in_scratch", options["in_scratch"]) or "inputs" in default_files
            runs_here = submit_directory.runs_here(spec, needs_scratch=needs_scratch)
            here = submit_directory.current() if runs_here else spec.submit_directory
            specs[name] = msgspec.to_builtins(replace(spec, submit_directory=here)) | default_files
    return specs


def _read(ctx: click.Context, path: Path, defaults: dict[str, Any]) -> tuple[GraphFile, dict[str, PreparedJob]]:
    """Returns the YAML document and its jobs by name. Errors: click.UsageError."""
    from depalma.common.files import yaml_files

    try:
        document = yaml_files.load(path, GraphFile, {"jobs": MAX_GRAPH})
        return document, specs_of(document, defaults)
    except GraphError as error:
        raise click.UsageError(f"{path}: {error}", ctx) from error
    except FileNotFoundError as error:
        raise click.UsageError(f"{path}: {error.strerror}", ctx) from error
    except ConfigError as error:
        raise click.UsageError(str(error), ctx) from error
