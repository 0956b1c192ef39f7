"""`run`: runs a command on the cluster as if it were local."""

from __future__ import annotations

import io
import sys
from typing import Any

import click

from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.copy_output import copy_until_final
from depalma.ctl.interactive import run_interactive, wants_terminal
from depalma.ctl.interruptions import attending
from depalma.ctl.render.job_ending import cause, exit_code
from depalma.ctl.render.text_format import clean
from depalma.ctl.render.working_directories import tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import job_spec, read_command
from depalma.ctl.spec.job_options import spec_options
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.standard_streams import has_unread_input, unbuffered


@command(
    "run",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl run -- echo hello",
        "depalmactl run --cwd . --cpus 2 --timeout 10m -- make -j2 test; echo $?",
        "depalmactl run --gpus 1 -- bash",
        "depalmactl run --on-host h1 -- hostname",
        "depalmactl run 'ls | wc -l' > count.txt",
        "zcat words.gz | depalmactl run -i -- sort",
    ),
)
@spec_options()
@click.option(
    "-t/-T", "--tty/--no-tty", default=None, help="Run it on this terminal (as a bare shell is); -T, --no-tty: do not."
)
@click.option("-i", "--pass-stdin", "passes_stdin", is_flag=True, help="Pass on the standard input, as --stdin - does.")
@click.argument("words", nargs=-1, required=True, metavar="-- CMD ARG… | SCRIPT ARG…", type=click.UNPROCESSED)
@click.pass_context
def run(ctx: click.Context, /, words: tuple[str, ...], tty: bool | None, passes_stdin: bool, **options: Any) -> None:
    """Submit a command, a shell line or a script, stream its output, and exit with its exit code.

    Ctrl-C cancels the job; if the terminal closes, it goes on. The output continues across retries and leader changes.
    Exit codes: the job's own, 128+n for signal n, 125 when Depalma itself failed.
    """
    session: CliSession = ctx.obj
    session.passes_job_code = True
    if tty and (options["stdin"] or session.structured):
        raise click.UsageError("with --tty, input and output are the terminal's: leave out --stdin and -o")
    if passes_stdin and options["stdin"] not in (None, "-"):
        raise click.UsageError("-i or --stdin FILE, not both")
    if tty is None:
        tty = wants_terminal(words) and not (options["stdin"] or session.structured)
    if passes_stdin and not tty:
        ctx.params["stdin"] = "-"
    spec = job_spec(ctx, read_command(ctx, words))
    if tty:
        sys.exit(run_interactive(session, spec))
    job = post_job(session, spec)
    # The input is not read unasked: loops such as `while read x; do depalmactl run …; done < list` rely on that.
    is_settled = ctx.params["stdin"] or "stdin" in spec or _warn_of_unread_input(session)
    with attending(session, job):
        code = attend(session, job)
    if not is_settled:  # the program before the pipe may have been slow
        _warn_of_unread_input(session)
    sys.exit(code)


def _warn_of_unread_input(session: CliSession) -> bool:
    """Warns if there is any, and returns whether it did."""
    if not has_unread_input():
        return False
    session.warn("the job does not get the data on stdin: -i passes it on, and </dev/null silences this warning")
    return True


def attend(session: CliSession, job: int) -> int:
    """Streams until the job is over; returns its exit code. For programs, one value at the end has it all."""
    sinks = [unbuffered(sys.stdout), unbuffered(sys.stderr)]
    if session.structured:
        sinks = [io.BytesIO(), io.BytesIO()]
    view = copy_until_final(session, job, dict(zip(("stdout", "stderr"), sinks, strict=True)))
    tell_directories(session, view)
    if session.structured:
        from depalma.ctl.render.output import show_value

        texts = [sink.getvalue().decode("utf-8", "replace") for sink in sinks if isinstance(sink, io.BytesIO)]
        show_value(session, {**view, "stdout": texts[0], "stderr": texts[1]}, [], key="id")
    elif view["state"] != "succeeded" and view.get("reason"):
        failure = view.get("failure")
        why = clean(f"{failure['cause']} (on {failure['host']})") if failure else cause(view)
        session.narrate(f"job {job} {view['state']}: {why}")
    return exit_code(session, view)
