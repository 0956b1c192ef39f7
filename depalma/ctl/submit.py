"""`submit`: submits a command or a script."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from depalma.ctl import failures
from depalma.ctl.command import ARGUMENTS, command
from depalma.ctl.dependency_options import put_after
from depalma.ctl.folders import place
from depalma.ctl.job_options import build_spec, spec_options, stage_files
from depalma.ctl.output import show_value
from depalma.ctl.script import ScriptError, directives, script_argv
from depalma.ctl.session import CliSession
from depalma.ctl.text_format import count
from depalma.ctl.unknown_places import warn_of_unknown_places
from depalma.model import saved_text
from depalma.model.work_folder import SUBMIT_DIR, SUBMIT_DIR_ID

PASS_THROUGH = {"ignore_unknown_options": False, "allow_interspersed_args": False}
#: Options whose values add up instead of replacing each other.
_REPEATED = (
    "tags", "env", "inputs", "outputs", "labels", "prefer", "after", "after_each", "retry_exit_codes", "resources",
    "alternatives", "limits",
)  # fmt: skip


@command(
    "submit",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl submit --cwd . -- make -j2",
        "depalmactl submit --name sim --array 0-99%10 --cpus 2 -- ./simulate",
        "depalmactl submit train.sh --epochs 3      # reads #DEPALMA and #SBATCH lines",
        "id=$(depalmactl submit -q -- sleep 60)",
        "depalmactl submit --wait -- pytest && echo passed",
        "depalmactl submit --after 42 --after 43:any -- ./report",
        "depalmactl submit -f graph.yaml            # jobs that wait for each other, all or none",
    ),
)
@spec_options(files=True, hold=True, array=True)
@click.option("--wait", is_flag=True, help="Wait for the job and exit with its code.")
@click.option("--dry-run", is_flag=True, help="Only print where and when it would run; submit nothing.")
@click.option("-f", "--file", "graph", metavar="GRAPH", help="Submit the jobs of a YAML file.")
@click.argument("words", nargs=-1, metavar="-- CMD ARG… | SCRIPT ARG…", type=click.UNPROCESSED)
@click.pass_context
def submit(
    ctx: click.Context, /, words: tuple[str, ...], wait: bool, dry_run: bool, graph: str | None, **options: Any
) -> None:
    """Submit a job and print its id.

    After `--`, or with more than a file's name, CMD runs as given (no shell). A single existing file is a script: its
    text is sent, its `#DEPALMA --option` lines count as options, and a subset of `#SBATCH` is read too. Options on the
    command line take precedence over those of the script. With `-f` it is a YAML file of jobs that wait for each other.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    failures.passes_job_code = wait
    if graph is not None:
        from depalma.ctl.graph import submit_file

        submit_file(ctx, session, graph, words, wait=wait)
        return
    if not words:
        raise click.UsageError("Missing argument '-- CMD ARG… | SCRIPT ARG…'.", ctx)
    script = _script_of(ctx, words)
    if script is None:
        argv, name = list(words), Path(words[0]).name
    else:
        argv, options = _read_script(ctx, script, words[1:], options)
        name = script.name
    spec = build_spec(argv, options, default_name=name, script=script is not None)
    put_after(session, spec, options)
    if dry_run:
        from depalma.ctl.dry_run import show_trial

        show_trial(session, spec)
        return
    stage_files(session, options, spec)
    job = post_job(session, spec)
    announce(session, job, options["array"].tasks if options.get("array") else 1, waits=wait)
    if wait:
        from depalma.ctl.wait import wait_and_exit

        wait_and_exit(session, [job])


def post_job(session: CliSession, spec: dict[str, Any]) -> int:
    """Submits and returns the id."""
    warn_of_unknown_places(session, [spec])
    job = int(session.post("/v1/jobs", spec)["id"])
    session.be_patient()
    if SUBMIT_DIR_ID in spec.get("env", ()) and not session.structured:
        session.narrate(f"job {job} runs in {place('', spec['env'][SUBMIT_DIR])}")
    return job


def announce(session: CliSession, job: int, tasks: int, *, waits: bool = False) -> None:
    """Prints the id on stdout; `--wait` with a program's format prints the finished job instead (one JSON value)."""
    if not (waits and session.structured):
        show_value(session, {"id": job, "tasks": tasks}, [], key="id")
        if not session.structured and session.output != "name":
            click.echo(job)
    if not waits and not session.structured:
        session.narrate(f"submitted job {job} ({count(tasks, 'task')}); see: depalmactl show {job}")


# ---------------------------------------------------------------- scripts


def _script_of(ctx: click.Context, words: tuple[str, ...]) -> Path | None:
    """Returns the script that is meant, or None for a command. Errors: click.UsageError."""
    arguments: list[str] = ctx.meta[ARGUMENTS]
    if len(arguments) > len(words) and arguments[-len(words) - 1] == "--":
        return None
    path = Path(words[0])
    if path.is_file():
        return path
    if path.suffix or "/" in words[0]:
        raise click.UsageError(f"no such script: {words[0]} (a command that is on the hosts goes after --)", ctx)
    raise click.UsageError(f"put -- before a command: depalmactl submit -- {' '.join(words)}", ctx)


def _read_script(
    ctx: click.Context, path: Path, arguments: Sequence[str], options: dict[str, Any]
) -> tuple[list[str], dict[str, Any]]:
    try:
        text = saved_text.decode(path.read_bytes(), path)
        argv = script_argv(text, path.name, arguments)
        return argv, _merged(ctx, path, text, options)
    except saved_text.BadText as error:
        raise click.UsageError(f"{error} (programs go after --)", ctx) from error
    except ScriptError as error:
        raise click.UsageError(f"{path}: {error}", ctx) from error


def _merged(ctx: click.Context, path: Path, text: str, options: dict[str, Any]) -> dict[str, Any]:
    """Options of the script's directives, under those of the command line and the environment (as in Slurm).

    Of the directives the later one wins. What adds up does so in this order, too: the last of several values counts.
    """
    script: dict[str, Any] = {}
    for directive in directives(text):
        try:
            inner = submit.make_context("submit", [*directive.arguments, "--", "-"], parent=ctx.parent)
        except click.UsageError as error:
            message = error.format_message().rstrip(".")
            raise click.UsageError(f"{path}: line {directive.line}: {message}", ctx) from error
        params = inner.params
        if params["words"] != ("-",) or params["wait"] or params["dry_run"] or params["graph"]:
            raise click.UsageError(f"{path}: line {directive.line}: only options that describe the job", ctx)
        for name, value in inner.params.items():
            if name in options and inner.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
                script[name] = _added(name, script[name], value) if name in script else value
    return options | {
        name: _added(name, value, options[name]) if _given(ctx, name) else value for name, value in script.items()
    }


def _added(name: str, first: Any, then: Any) -> Any:
    """Returns what two of the same option mean: the later one, or both of those that may be repeated."""
    if name not in _REPEATED:
        return then
    return {**first, **then} if isinstance(first, dict) else (*first, *then)


def _given(ctx: click.Context, name: str) -> bool:
    source = ctx.get_parameter_source(name)
    return source in (click.core.ParameterSource.COMMANDLINE, click.core.ParameterSource.ENVIRONMENT)
