"""`prune`: stops running trials of a sweep without failing it."""

from __future__ import annotations

import click

from depalma.client.routes import job_control
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession


@command("prune", examples=("depalmactl prune 42.7", "depalmactl prune 42.7 last.9 -o json"))
@YES
@click.argument("targets", nargs=-1, required=True, type=ids.TARGET, metavar="JOB.TASK…")
@click.pass_obj
def prune(session: CliSession, targets: tuple[ids.Target, ...], yes: bool) -> None:
    """Stop running trials of a sweep, without failing it.

    Each task is warned, so that it can save, and then ended. It keeps its files and values, and never runs again.
    To have Depalma choose the trials, submit the sweep with --prune.
    """
    if any(index is None for _, index in targets):
        raise click.UsageError("name single tasks, such as 42.7; `rm JOB` frees the files of a job")
    tasks = list(dict.fromkeys(f"{ids.job_id(session, name)}.{index}" for name, index in targets))
    question = f"Prune {count(len(tasks), 'task')}?"
    pruned = confirmed_if_lossy(session, lambda: job_control.prune_tasks(tasks), question, yes=yes)
    spared = [task for task in tasks if task not in pruned]
    if session.structured:
        show_value(session, {"pruned": pruned, "not_running": spared}, [], key="pruned")
        return
    show_ids(session, pruned)
    if pruned:
        session.narrate(f"being pruned: {listed(pruned, limit=10)}")
    if spared:
        session.narrate(f"not running, or already being stopped: {listed(spared, limit=20)}")
