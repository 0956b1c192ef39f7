"""`submit -f`: a YAML file of jobs that wait for each other."""

from __future__ import annotations

from pathlib import Path

import click
import msgspec

from depalma.client import submit_directory
from depalma.client.calls import stored
from depalma.client.graphs import GraphError, GraphFile, specs_of
from depalma.client.specs import PreparedJob
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.unknown_targets import warn_of_unknown_places
from depalma.errors import ConfigError


def submit_file(ctx: click.Context, session: CliSession, path: str, words: tuple[str, ...], *, wait: bool) -> None:
    """Submits the jobs of the file, all or none, and prints their ids in its order."""
    given = [
        name for name in ctx.params
        if name not in ("graph", "wait") and ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
    ]  # fmt: skip
    if words or given:
        raise click.UsageError("with -f everything about the jobs stands in the file: no command, no other option", ctx)
    prepared_jobs = _read(ctx, Path(path))
    names = list(prepared_jobs)
    specs = [msgspec.to_builtins(session.run(stored(prepared))) for prepared in prepared_jobs.values()]
    for spec in specs:
        if not spec.keys() & {"cwd", "inputs", "outputs"} and submit_directory.is_program_here(spec["argv"]):
            spec["env"] = spec.get("env", {}) | submit_directory.variables()
    warn_of_unknown_places(session, specs)
    ids: list[int] = session.post("/v1/graphs", {"jobs": specs})["ids"]
    if not (wait and session.structured):
        jobs = [{"name": name, "id": job} for name, job in zip(names, ids, strict=True)]
        show_value(session, {"jobs": jobs}, [], key="jobs")
        if not session.structured:
            click.echo("\n".join(map(str, ids)))
    if not session.structured:
        listed = ", ".join(f"{name} {job}" for name, job in zip(names, ids, strict=True))
        session.narrate(f"submitted {count(len(ids), 'job')}: {listed}")
    if wait:
        session.be_patient()
        from depalma.ctl.commands.wait import wait_and_exit

        wait_and_exit(session, ids)


def _read(ctx: click.Context, path: Path) -> dict[str, PreparedJob]:
    from depalma.files import yaml_files

    try:
        return specs_of(yaml_files.load(path, GraphFile))
    except GraphError as error:
        raise click.UsageError(f"{path}: {error}", ctx) from error
    except FileNotFoundError as error:
        raise click.UsageError(f"{path}: {error.strerror}", ctx) from error
    except ConfigError as error:
        raise click.UsageError(str(error), ctx) from error
