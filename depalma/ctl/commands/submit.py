"""`submit`: submits a command or a script."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from depalma.ctl.command import ARGUMENTS, PASS_THROUGH, command
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.dependency_options import put_after
from depalma.ctl.spec.job_options import build_spec, spec_options, stage_files
from depalma.ctl.spec.post_job import post_job
from depalma.model import saved_text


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

    After `--`, or with more than a file's name, CMD runs as given (no shell). A file, `-` (stdin) or `<(…)` is a
    script: it is sent along, and its `#DEPALMA --option` and `#SBATCH` lines count as options. Options on the command
    line take precedence over those of the script. With `-f` it is a YAML file of jobs that wait for each other.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    session.passes_job_code = wait
    if graph is not None:
        from depalma.ctl.spec.graph import submit_file

        submit_file(ctx, session, graph, words, wait=wait)
        return
    if not words:
        raise click.UsageError("Missing argument '-- CMD ARG… | SCRIPT ARG…'.", ctx)
    if _is_script(ctx, words):
        spec, wait, dry_run = _script_job(ctx, session, words)
        session.passes_job_code = wait
    else:
        spec = build_spec(words, options, default_name=Path(words[0]).name)
        put_after(session, spec, options)
        if not dry_run:
            stage_files(session, options, spec)
    if dry_run:
        from depalma.ctl.spec.dry_run import show_trial

        show_trial(session, spec)
        return
    job = post_job(session, spec)
    announce(session, job, spec.get("count", 1), waits=wait)
    if wait:
        from depalma.ctl.commands.wait import wait_and_exit

        wait_and_exit(session, [job])


def announce(session: CliSession, job: int, tasks: int, *, waits: bool = False) -> None:
    """Prints the id on stdout; `--wait` with a program's format prints the finished job instead (one JSON value)."""
    if not (waits and session.structured):
        show_value(session, {"id": job, "tasks": tasks}, [], key="id")
        if not session.structured and session.output != "name":
            click.echo(job)
    if not waits and not session.structured:
        session.narrate(f"submitted job {job} ({count(tasks, 'task')}); see: depalmactl show {job}")


# ---------------------------------------------------------------- scripts


def _is_script(ctx: click.Context, words: tuple[str, ...]) -> bool:
    """Returns whether a script is meant, not a command. Errors: click.UsageError."""
    arguments: list[str] = ctx.meta[ARGUMENTS]
    if len(arguments) > len(words) and arguments[-len(words) - 1] == "--":
        return False
    path = Path(words[0])
    if words[0] in ("-", "/dev/stdin") or path.is_file() or path.is_fifo():
        return True
    if path.suffix or "/" in words[0]:
        raise click.UsageError(f"no such script: {words[0]} (a command that is on the hosts goes after --)", ctx)
    raise click.UsageError(f"put -- before a command: depalmactl submit -- {' '.join(words)}", ctx)


def _script_job(ctx: click.Context, session: CliSession, words: Sequence[str]) -> tuple[dict[str, Any], bool, bool]:
    """Returns the job, whether to wait for it, and whether it is a dry run. Errors: click.UsageError."""
    from depalma.ctl.spec.script import Script, ScriptError
    from depalma.ctl.spec.script_job import script_spec

    try:
        if words[0] == ctx.params["stdin"] == "-":
            raise ScriptError("stdin is the script; give --stdin a file")
        script = Script.read(words[0])
        dry_run = ctx.params["dry_run"] or "test-only" in script.sbatch
        spec = script_spec(ctx, session, script, words[1:], upload=not dry_run)
    except saved_text.BadText as error:
        raise click.UsageError(f"{error} (programs go after --)", ctx) from error
    except ScriptError as error:
        raise click.UsageError(f"{words[0]}: {error}", ctx) from error
    return spec, ctx.params["wait"] or "wait" in script.sbatch, dry_run
