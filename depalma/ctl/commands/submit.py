"""`submit`: submits a command or a script."""

from __future__ import annotations

import shlex
import shutil
from typing import Any

import click

from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import follows_dashes, job_spec, read_command
from depalma.ctl.spec.job_options import spec_options
from depalma.ctl.spec.post_job import post_job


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

    A text file, `-` (stdin) or `<(…)` is a script: it is sent along, and its `#DEPALMA --option` and `#SBATCH` lines
    count as options, under those of the command line. One word with blanks or operators is a line for the shell.
    Anything else, and any file after `--`, is a program on the hosts. `-f` takes a YAML file of jobs that wait for
    each other.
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
    given = read_command(ctx, words, sends_every_script=True)
    if given.script:
        wait = session.passes_job_code = wait or "wait" in given.script.sbatch
        dry_run = dry_run or "test-only" in given.script.sbatch
    elif not (given.is_shell_line or follows_dashes(ctx) or shutil.which(given.words[0])):
        # Nobody waits for this job, so a mistyped name would be noticed late.
        hint = f"for a program that only the hosts have: depalmactl submit -- {shlex.join(words)}"
        raise click.UsageError(f"no such script: {words[0]} ({hint})", ctx)
    spec = job_spec(ctx, given, upload=not dry_run)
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
