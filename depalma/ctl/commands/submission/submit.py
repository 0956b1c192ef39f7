"""`submit`: submits a command or a script."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Sequence
from typing import Any

import click

from depalma.client.routes import submissions
from depalma.ctl.command import PASS_THROUGH, command, refuse_without
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import count
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import Command, follows_dashes, job_spec, read_command
from depalma.ctl.spec.dry_run import show_trial
from depalma.ctl.spec.flags import OPTION_GROUPS, main_spec_options, spec_options
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.spec.project_options import given_options
from depalma.ctl.spec.similar_job import LIKE, changes_of, find_earlier, post_copy
from depalma.model.software.images import IMAGE_COMMAND


@command(
    "submit",
    context_settings=PASS_THROUGH,
    option_groups=OPTION_GROUPS,
    main_options=main_spec_options("--data", "--input", "--output", "--checkpoint", "--array", "--after", "--like"),
    examples=(
        "depalmactl submit --project . --gpus 1 --timeout 2d -- python train.py",
        "depalmactl submit --name fit --wait train.sh  # reads its #SBATCH lines",
        "depalmactl submit --array 0-99%10 --cpus 2 -- ./simulate",
        "depalmactl submit --project . --hosts 2 --gpus 2 -- torchrun train.py",
        "depalmactl submit --like 42 --memory 8G  # job 42 again, with more memory",
        "depalmactl submit --after 42 --wait -- ./report",
        "id=$(depalmactl submit -q -- sleep 60)",
    ),
)
@spec_options("submit")
@click.option("--wait", is_flag=True, help="Wait for the job and exit with its code.")
@LIKE
@click.option("--literal-braces", is_flag=True, help="If tasks get values, replace only {}, and only in the command.")
@click.option("--dry-run", is_flag=True, help="Print what would run, where and when, but submit nothing.")
@click.option("-f", "--file", "graph", metavar="GRAPH", help="Submit a YAML file of jobs that wait for each other.")
@click.option(
    "--param", "parameters", multiple=True, metavar="NAME=VALUE", help="With -f: set a parameter of the file."
)
@click.argument("words", nargs=-1, metavar="-- CMD ARG… | SCRIPT ARG…", type=click.UNPROCESSED)
@click.pass_context
def submit(
    ctx: click.Context,
    /,
    words: tuple[str, ...],
    wait: bool,
    dry_run: bool,
    graph: str | None,
    like: str | None,
    **_: Any,
) -> None:
    """Submit a job and print its id.

    A script is sent with the job, and its `#SBATCH` and `#DEPALMA --option` lines count as options. `-` reads a script
    from stdin. A command in quotes runs in a shell. What follows `--` is a program on the hosts, and its arguments.
    """
    session: CliSession = ctx.obj
    session.passes_job_code = wait
    if ctx.params["literal_braces"] and (like, graph) != (None, None):
        raise click.UsageError("--literal-braces cannot go with --like or -f; in a graph's file, write it as a key")
    if graph is not None:
        from depalma.ctl.spec.graph import submit_file

        submit_file(ctx, session, graph, words, wait=wait, dry_run=dry_run)
        return

    refuse_without(ctx, "--file", "--param")
    given = _command(ctx, words) if words else None
    if given is None and like is None and (ctx.params["image"] or ctx.params["entrypoint"]):
        given = Command([IMAGE_COMMAND])
    if given and given.script:
        wait = session.passes_job_code = wait or "wait" in given.script.sbatch
        dry_run = dry_run or "test-only" in given.script.sbatch
    if like is not None:
        job = _submit_like(ctx, like, given, dry_run=dry_run, waits=wait)
    elif given is not None:
        job = _submit_new(ctx, given, dry_run=dry_run, waits=wait)
    else:
        raise click.UsageError("Missing argument '-- CMD ARG… | SCRIPT ARG…'.", ctx)
    if wait and job is not None:
        from depalma.ctl.commands.watching.wait import wait_and_exit

        wait_and_exit(session, [job])


def _command(ctx: click.Context, words: Sequence[str]) -> Command:
    """Returns the command to submit, and refuses a first word that looks like the name of a missing script."""
    given = read_command(ctx, words, sends_every_script=True)
    is_in_environment = ctx.params["image"] or (words[0] == "python" and given_options(ctx.params))
    if not (
        given.script or given.is_shell_line or follows_dashes(ctx) or is_in_environment or shutil.which(given.words[0])
    ):
        # Nobody waits for this job, so a mistyped name would be noticed late.
        hint = f"for a program that only the hosts have: depalmactl submit -- {shlex.join(words)}"
        raise click.UsageError(f"no such script: {words[0]} ({hint})", ctx)
    return given


def _submit_new(ctx: click.Context, given: Command, *, dry_run: bool, waits: bool) -> int | None:
    """Submits a new job and returns its id, or only prints its forecast and returns None."""
    session: CliSession = ctx.obj
    columns: dict[str, Any] = {"columns": {"literal_braces": True}} if ctx.params["literal_braces"] else {}
    spec = job_spec(ctx, given, upload=not dry_run) | columns
    if dry_run:
        spec = job_spec(ctx, given) | columns if spec.get("reuse") else spec  # The leader compares the files.
        show_trial(session, session.run(submissions.trial(spec)))
        return None
    job = post_job(session, spec)
    tasks = None if "each_file" in spec else spec.get("count", 1)
    announce(session, job, tasks, waits=waits, indices=spec.get("indices", ()))
    return job


def _submit_like(ctx: click.Context, like: str, given: Command | None, *, dry_run: bool, waits: bool) -> int | None:
    """Submits a copy of the job that `--like` names and returns its id, or only prints its forecast."""
    session: CliSession = ctx.obj
    earlier = find_earlier(session, like)
    asked = earlier.job["asked"]
    reuses = ctx.params["reuse"] or (asked and any(option["field"] == "reuse" for option in asked["options"]))
    changes = changes_of(ctx, earlier.job, given, upload=bool(reuses) or not dry_run)
    if dry_run:
        body = earlier.request(changes)
        show_trial(session, session.run(submissions.trial_like(earlier.job["id"], body)))
        return None
    job = post_copy(session, earlier, changes)
    tasks = changes.get("count", earlier.task_count)
    announce(session, job, tasks, waits=waits, indices=changes.get("indices", ()))
    return job


def announce(
    session: CliSession, job: int, tasks: int | None, *, waits: bool = False, indices: Sequence[int] = ()
) -> None:
    """Says that a job was submitted: in one line at a terminal, and with the bare id on stdout for a script.

    `tasks` is None if files decide their number.
    """
    if session.structured:
        if not waits:  # Otherwise the finished job is the one value that is printed.
            show_value(session, {"id": job, "tasks": tasks}, [], key="id")
        return
    show_ids(session, [job])
    if not waits:  # While it waits, the bar names the job, and so does the one line at its end.
        what = "a task for each file" if tasks is None else count(tasks, "task")
        session.narrate(f"submitted job {job} ({what}); see: depalmactl show {job}")
    if indices:
        first, last = f"{job}.0 has index {indices[0]}", f"{job}.{len(indices) - 1} has index {indices[-1]}"
        session.narrate(f"its tasks are numbered without gaps: {first}, and {last}")
