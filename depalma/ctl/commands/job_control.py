"""`hold`, `release`, `suspend`, `resume`, `retry`, `set`: changes of submitted jobs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count, listed
from depalma.ctl.session import CliSession
from depalma.ctl.spec.job_options import login_name

_JOBS = click.argument("jobs", nargs=-1, required=True, type=ids.JOBS, metavar="JOB…")


@command("hold", examples=("depalmactl hold 42", "depalmactl hold 40-45 last"))
@_JOBS
@click.pass_obj
def hold(session: CliSession, jobs: tuple[list[str], ...]) -> None:
    """Start no further task of these jobs until they are released; running tasks go on."""
    _control(session, "hold", jobs, "held", "were held or over already")


@command("release", examples=("depalmactl release 42", "depalmactl release 40-45"))
@_JOBS
@click.pass_obj
def release(session: CliSession, jobs: tuple[list[str], ...]) -> None:
    """Release held jobs: after `hold`, or `submit --hold`."""
    _control(session, "release", jobs, "released", "were not held")


@command("suspend", examples=("depalmactl suspend 42", "depalmactl suspend 40-45 --reason 'the file server is full'"))
@_JOBS
@click.option("--reason", metavar="TEXT", help="Reason, shown by `show` and `explain`.")
@click.pass_obj
def suspend(session: CliSession, jobs: tuple[list[str], ...], reason: str | None) -> None:
    """Suspend jobs: their running tasks are stopped (SIGSTOP to all processes), and no further task starts.

    Suspended tasks keep their memory and their slot on the host; the time does not count towards their time limits. A
    suspended job can be cancelled.
    """
    _control(session, "suspend", jobs, "suspended", "were suspended or over already", {"reason": reason})


@command("resume", examples=("depalmactl resume 42", "depalmactl resume 40-45"))
@_JOBS
@click.pass_obj
def resume(session: CliSession, jobs: tuple[list[str], ...]) -> None:
    """Resume suspended jobs."""
    _control(session, "resume", jobs, "resumed", "were not suspended")


@command("retry", examples=("depalmactl retry 42", "depalmactl retry last && depalmactl wait last"))
@_JOBS
@click.pass_obj
def retry(session: CliSession, jobs: tuple[list[str], ...]) -> None:
    """Run the tasks again that failed, timed out or were lost; what was cancelled because of them waits again.

    The job keeps its id; each task gets its next attempt and all of its retries. A cancelled job is refused.
    """
    _control(session, "retry", jobs, "retried", "have no failed task")


@command(
    "set",
    examples=("depalmactl set 42 --priority 10", "depalmactl set 40-45 --tag exp2 --name sweep"),
)
@click.option("--priority", type=int, metavar="N", help="Higher runs first.")
@click.option("--name", metavar="NAME", help="A name for humans.")
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Replace the tags; may be repeated.")
@click.option("--no-tags", is_flag=True, help="Remove all tags.")
@_JOBS
@click.pass_context
def set_command(
    ctx: click.Context,
    jobs: tuple[list[str], ...],
    priority: int | None,
    name: str | None,
    tags: tuple[str, ...],
    no_tags: bool,
) -> None:
    """Change jobs that wait or run. Running tasks stay where they are."""
    session = ctx.find_object(CliSession)
    assert session is not None
    if tags and no_tags:
        raise click.UsageError("--tag or --no-tags, not both", ctx)
    changes = {"priority": priority, "name": name, "tags": list(tags) if tags or no_tags else None}
    if all(value is None for value in changes.values()):
        raise click.UsageError("nothing to change: give --priority, --name, --tag or --no-tags", ctx)
    _control(session, "set", jobs, "changed", "are over", changes)


def _control(
    session: CliSession,
    action: str,
    jobs: tuple[list[str], ...],
    done: str,
    others: str,
    changes: Mapping[str, Any] | None = None,
) -> None:
    """Applies an action to all of the jobs, or to none if one is unknown; prints the ids of those that changed."""
    numbers = ids.resolve(session, jobs)
    body = {"jobs": numbers, "by": login_name(), **{k: v for k, v in (changes or {}).items() if v is not None}}
    changed: Sequence[int] = session.post(f"/v1/jobs/{action}", body)["changed"]
    rest = sorted(set(numbers) - set(changed))
    if session.structured:
        show_value(session, {"changed": changed, "unchanged": rest}, [], key="changed")
        return
    for number in changed:
        click.echo(number)
    if back := sorted(set(changed) - set(numbers)):
        session.narrate(f"cancelled because of the failure, and waiting again: {listed(back, limit=20)}")
    if changed:
        session.narrate(f"{count(len(changed), 'job')} {done}")
    if rest:
        session.narrate(f"{others}: {listed(rest, limit=20)}")
