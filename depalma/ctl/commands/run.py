"""`run`: runs a command on the cluster as if it were local."""

from __future__ import annotations

import io
import os
import re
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
from depalma.ctl.spec.dependency_options import put_after
from depalma.ctl.spec.job_options import build_spec, spec_options, stage_files
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.standard_streams import unbuffered


@command(
    "run",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl run -- echo hello",
        "depalmactl run --cwd . --cpus 2 --timeout 10m -- make -j2 test; echo $?",
        "depalmactl run --gpus 1 -- bash",
        "depalmactl run --on-host h1 -- hostname",
        "depalmactl run 'ls | wc -l' > count.txt",
    ),
)
@spec_options()
@click.option(
    "-t/-T", "--tty/--no-tty", default=None, help="Run it on this terminal (as a bare shell is); -T, --no-tty: do not."
)
@click.argument("words", nargs=-1, required=True, metavar="-- CMD ARG…", type=click.UNPROCESSED)
@click.pass_obj
def run(session: CliSession, /, words: tuple[str, ...], tty: bool | None, **options: Any) -> None:
    """Submit a command, stream its output, and exit with its exit code.

    Ctrl-C cancels the job; if the terminal closes, it goes on. The output continues across retries and leader changes.
    Exit codes: the job's own, 128+n for signal n, 125 when Depalma itself failed.
    """
    session.passes_job_code = True
    spec = build_spec(words, options, default_name=os.path.basename(words[0]))
    if len(words) == 1 and _is_shell_line(words[0]):
        name = options["name"] or os.path.basename(words[0].split()[0])[:200]
        spec |= {"argv": ["/bin/sh", "-c", words[0]], "name": name}
    if tty and (options["stdin"] or session.structured):
        raise click.UsageError("with --tty, input and output are the terminal's: leave out --stdin and -o")
    put_after(session, spec, options)
    stage_files(session, options, spec)
    if tty or (tty is None and wants_terminal(words) and not (options["stdin"] or session.structured)):
        sys.exit(run_interactive(session, spec))
    job = post_job(session, spec)
    with attending(session, job):
        sys.exit(attend(session, job))


def _is_shell_line(word: str) -> bool:
    """Returns whether a word is a line for the shell, and not the path of a program, which may have blanks."""
    parts = word.split()
    if not parts or os.path.exists(word):
        return False
    return bool(re.search(r"[|;<>]|&&", word)) or (len(parts) > 1 and ("/" not in parts[0] or os.path.isfile(parts[0])))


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
