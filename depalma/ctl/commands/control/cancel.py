"""`cancel`: ends whole jobs and single tasks."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import click

from depalma.client.routes import job_control
from depalma.client.routes import jobs as job_routes
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.questions import confirmed
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession

#: Cancelling more jobs than this asks first, where somebody can answer.
_MANY = 10


@command(
    "cancel",
    examples=(
        "depalmactl cancel 42",
        "depalmactl cancel 42.7 42.9",
        "depalmactl cancel 40-45 last",
        "depalmactl cancel -y 1-500 -o json",
    ),
)
@click.option("-y", "--yes", is_flag=True, help=f"Do not ask, even for over {_MANY} jobs, awaited ones or others'.")
@click.argument("jobs", nargs=-1, required=True, type=ids.TargetsType("change"), metavar="JOB[.TASK]…")
@click.pass_obj
def cancel(session: CliSession, jobs: tuple[list[ids.Target], ...], yes: bool) -> None:
    """Cancel jobs or single tasks.

    Waiting tasks never start. Running tasks get SIGTERM, and later SIGKILL. If you cancel one task, the other tasks of
    its job continue, unless they are in the same gang. If any id does not exist, nothing is cancelled.
    """
    targets = [target for argument in jobs for target in argument]
    numbers = {name: ids.job_id(session, name) for name in dict(targets)}
    whole = list(dict.fromkeys(numbers[name] for name, index in targets if index is None))
    tasks = list(dict.fromkeys(f"{numbers[name]}.{index}" for name, index in targets if index is not None))
    for task in tasks if whole else ():  # An unknown task must fail before any job is cancelled.
        session.run(job_routes.task(task))
    cancelled = _cancel_jobs(session, whole, yes=yes) if whole else []
    cancelled_tasks = _cancel_tasks(session, tasks, yes=yes) if tasks else []
    done = {*cancelled, *cancelled_tasks}
    over = [name for name in (*sorted(whole), *tasks) if name not in done]
    if session.structured:
        show_value(session, {"cancelled": [*cancelled, *cancelled_tasks], "already_over": over}, [], key="cancelled")
        return
    _say_cancelled(session, cancelled, "job")
    _say_cancelled(session, cancelled_tasks, "task")
    if over:
        session.narrate(f"already ended: {listed(over, limit=20)} (`rm JOB` frees the files of an ended job)")


def _cancel_jobs(session: CliSession, jobs: list[int], *, yes: bool) -> list[int]:
    """Cancels jobs, and returns those that were not over. It asks unless it hits only a few own, named jobs."""
    return confirmed(
        session,
        lambda: job_control.cancel(jobs),
        f"Cancel {count(len(jobs), 'job')}?",
        yes=yes,
        unless=lambda preview: (
            len(jobs) <= _MANY and not preview["affects_others"] and set(preview["jobs"]) <= set(jobs)
        ),
    )


def _cancel_tasks(session: CliSession, tasks: list[str], *, yes: bool) -> list[str]:
    """Cancels tasks, and returns those that were not over. It asks only about those of others."""
    call, question = partial(job_control.cancel_tasks, tasks), f"Cancel {count(len(tasks), 'task')}?"
    return confirmed(session, call, question, yes=yes, unless=lambda preview: not preview["affects_others"])


def _say_cancelled(session: CliSession, names: Sequence[object], what: str) -> None:
    show_ids(session, names)
    if names:
        session.narrate(f"{what}{'s' if len(names) > 1 else ''} {listed(names, limit=10)} cancelled")
