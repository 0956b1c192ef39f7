"""The options by which long work survives outages and moves."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from typing import Any

import click

from depalma.ctl.option_values import DURATION, Parsed, Whole
from depalma.model.signals import parse_signal_option

#: For a script that would have run in the directory where it is submitted.
RUNS_IN_SCRATCH = (
    "note: with --checkpoint it runs in a scratch directory. Send the files that it needs with --input, "
    "or give --cwd . and let it write to $DEPALMA_CHECKPOINT"
)

OPTIONS = (
    click.option(
        "--survive",
        type=DURATION,
        metavar="TIME",
        help="How long a task may go on while its host reaches no master (default: a quarter of the time it has run).",
    ),
    click.option(
        "--checkpoint",
        metavar="DIR",
        help="A directory in the scratch directory that follows the task: every attempt finds its last committed "
        "version. A task commits it with `depalmactl checkpoint`, or by exiting with 0 after a warning.",
    ),
    click.option(
        "--checkpoint-every",
        type=DURATION,
        metavar="TIME",
        help="Commit the checkpoint this often, as soon as its files have stopped changing.",
    ),
    click.option(
        "--checkpoint-exit-code",
        type=Whole(1, 255),
        metavar="CODE",
        help="If a task exits with this code, commit its checkpoint and run it again.",
    ),
    click.option(
        "--signal",
        type=Parsed("signal", parse_signal_option),
        metavar="NAME[@TIME]",
        help="Warn a task with this signal before it is evicted or reaches its time limit. "
        "USR1@120 warns 120 seconds before (default: 60).",
    ),
    click.option(
        "--resume-on-timeout",
        type=Whole(0),
        metavar="N",
        help="Queue a task again at its time limit, up to N times. It goes on from its checkpoint.",
    ),
)


def spec_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the fields of the job specification; None for an option that was not given."""
    fields = {
        "survive_s": options.get("survive"),
        "checkpoint_every_s": options.get("checkpoint_every"),
        "checkpoint_exit_code": options.get("checkpoint_exit_code"),
        "resume_on_timeout": options.get("resume_on_timeout"),
    }
    if options.get("checkpoint") == "":
        raise click.BadParameter("it is empty; name a directory, such as ckpt", param_hint="'--checkpoint'")
    if options.get("checkpoint"):
        fields["checkpoint"] = posixpath.normpath(options["checkpoint"])
        if options.get("cwd"):
            advice = "the checkpoint is not below --cwd; the task has to write it to $DEPALMA_CHECKPOINT"
            click.echo(f"warning: {advice}", err=True)
    if options.get("signal"):
        fields |= options["signal"]._asdict()
    if options.get("memory"):
        fields["memory_bytes"] = options["memory"].least_bytes
        fields["memory_max_bytes"] = options["memory"].most_bytes or None
    return fields
