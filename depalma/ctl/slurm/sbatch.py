"""`sbatch`: submits a script, with Slurm's defaults."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from depalma.client.routes import submissions
from depalma.ctl.commands.submission.submit import submit
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import SBATCH
from depalma.ctl.slurm.translation import COMMAND_LINE, Given, add_options
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.spec.script import Script
from depalma.ctl.spec.script_job import script_spec

OPTIONS = SBATCH


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """Submit a script with its arguments, a line of --wrap, or the script on stdin."""
    if "wrap" in options and words:
        raise ValueError("Script arguments not permitted with --wrap option")
    script = Script(options["wrap"], name="wrap") if "wrap" in options else Script.read(words[0] if words else "-")
    given = script.sbatch
    add_options(given, COMMAND_LINE, SBATCH.in_environment(os.environ))
    is_array = "array" in {*given, *options}
    given.setdefault("output", Given(0, "slurm-%A_%a.out" if is_array else "slurm-%j.out"))
    spec = job_of(lab, script, options, words[1:])
    if spec is None:
        return 0
    job = post_job(lab.session, spec)
    if "parsable" in given or "quiet" not in given:
        click.echo(job if "parsable" in given else f"Submitted batch job {job}")
    if "wait" in given:
        return _wait(lab, job)
    return 0


def _wait(lab: Lab, job: int) -> int:
    """Returns the highest exit code of the job's tasks; one that was ended by a signal, or never ran, has 1."""
    from depalma.ctl.commands.watching.wait import wait_and_print

    if wait_and_print(lab.session, [job])[0]["state"] == "succeeded":
        return 0
    return max([1, *(task["exit_code"] or 0 for task in lab.tasks(job) if not task["signal"])])


def job_of(lab: Lab, script: Script, options: Mapping[str, str], arguments: Sequence[str]) -> dict[str, Any] | None:
    """Returns the job to submit; None for --test-only, after its forecast is printed. Errors: ScriptError."""
    script.for_slurm = True
    if "quiet" in options or not sys.stderr.isatty():  # programs expect no more than Slurm says
        lab.session.quiet = True
    add_options(script.sbatch, COMMAND_LINE, options)
    ctx = submit.make_context("submit", [], parent=click.get_current_context().parent)
    spec = script_spec(
        ctx, script, script.fields(arguments), default_name=script.name, upload="test-only" not in script.sbatch
    )
    if "test-only" not in script.sbatch:
        return spec
    from depalma.ctl.spec.dry_run import show_trial

    show_trial(lab.session, lab.session.run(submissions.trial(spec)))
    return None
