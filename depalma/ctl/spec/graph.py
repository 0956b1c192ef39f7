"""`submit -f`: a YAML file of jobs that wait for each other."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any

import click
import msgspec

from depalma.client.jobs.named_jobs import spare_sources
from depalma.client.project.client_projects import ClientProjects
from depalma.client.project.request import PROJECT_KEYS
from depalma.client.routes import submissions
from depalma.client.submission.graph_dependencies import GraphError, has_step, resolved
from depalma.client.submission.graph_files import read_graph
from depalma.client.submission.graphs import placed
from depalma.client.submission.specs import PreparedJob
from depalma.client.submission.submitting import stored
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import clean, count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.dry_run import show_graph_trial
from depalma.ctl.spec.job_options import keywords_of, read_stdin
from depalma.ctl.spec.option_layers import combined, defaults_of
from depalma.ctl.spec.post_job import warn_of_unknown_places
from depalma.ctl.spec.project_options import given_options, project_errors
from depalma.model.jobs import JobSpec
from depalma.model.submission.job_names import is_job_name


def submit_file(
    ctx: click.Context, session: CliSession, path: str, words: tuple[str, ...], *, wait: bool, dry_run: bool
) -> None:
    """Submits the jobs of the file, all or none, and prints their ids in its order; or says which would run."""
    if words or ctx.params["like"]:
        raise click.UsageError("with -f the commands stand in the file, so give no command and no --like", ctx)
    graph, steps = _read(ctx, session, path)
    specs = _specs(session, steps)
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
        see = f"see: depalmactl show graph:{ids[0]}"
        if len(ids) > 1 and is_job_name(graph) and has_step(graph, steps.values()):
            see = clean(f"{graph} means only that step; for all, see: depalmactl show {shlex.quote(f'graph:{graph}')}")
        session.narrate(f"submitted {count(len(ids), 'job')}: {listed}; {see}")
    elif not wait:
        jobs = [{"name": name, "id": job} for name, job in zip(specs, ids, strict=True)]
        show_value(session, {"jobs": jobs}, [], key="jobs")
    if wait:
        session.be_patient()
        from depalma.ctl.commands.watching.wait import wait_and_exit

        wait_and_exit(session, ids)


def _read(ctx: click.Context, session: CliSession, path: str) -> tuple[str, dict[str, PreparedJob]]:
    """Returns the graph's name and its jobs, with the parameters and options beside it. Errors: click.UsageError."""
    parameters = {}
    for text in ctx.params["parameters"]:
        name, has_value, parameters[name] = text.partition("=")
        if not has_value:
            raise click.BadParameter(f"{text!r} is not NAME=VALUE", ctx, param_hint="'--param'")
    settings = defaults_of(ctx)
    typed = _keywords(session, ctx.params) | given_options(ctx.params)
    # An option that may be repeated adds to that of `[tool.depalma]`.
    both = _keywords(session, combined(ctx, settings)) if settings else {}
    typed |= {key: both[key] for key in typed.keys() & both.keys() - {"env"}}
    if typed.get("stdin") == "-":
        typed["stdin"] = read_stdin("-")
    try:
        name, steps = read_graph(path, parameters, typed, both)
        return name, resolved(steps, name)
    except GraphError as error:
        raise click.UsageError(f"{path}: {str(error).removeprefix(f'{path}: ')}", ctx) from error


def _keywords(session: CliSession, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that were given, as the keywords of a step."""
    given = keywords_of(session, options) | {"in_scratch": options["in_scratch"] or []}
    return {key: value for key, value in given.items() if value != [] and key not in PROJECT_KEYS}


def _specs(session: CliSession, jobs: Mapping[str, PreparedJob]) -> dict[str, dict[str, Any]]:
    """Uploads what the jobs need, and returns them as the API takes them."""
    session.run(spare_sources(one for job in jobs.values() for one in job.spec.after))

    def upload_all() -> list[JobSpec]:
        projects = ClientProjects(" ".join(session.connection.masters), {}, session.narrate, session.warn)
        return [session.run(stored(placed(projects.attach(job, session.run, in_loop=True)))) for job in jobs.values()]

    with project_errors():
        return dict(zip(jobs, msgspec.to_builtins(session.upload(upload_all)), strict=True))
