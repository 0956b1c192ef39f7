"""`cron`: jobs that are submitted on a schedule."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from typing import TYPE_CHECKING, Any, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import click

from depalma.client.connecting.login import login_name
from depalma.client.routes import schedules, submissions
from depalma.ctl.command import SubGroup
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean
from depalma.ctl.session import CliSession
from depalma.ctl.spec.bash_functions import with_functions
from depalma.ctl.spec.command_words import job_spec, read_command
from depalma.ctl.spec.flags import OPTION_GROUPS, given_values, main_spec_options, spec_options
from depalma.ctl.spec.post_job import warn_of_unknown_places
from depalma.errors import DepalmaError
from depalma.model.jobs import OPTIONS

if TYPE_CHECKING:
    from depalma.client.routes.json_types import ScheduleViewJson

_COLUMNS: Sequence[Column[ScheduleViewJson]] = (
    Column("NAME", lambda one: one["name"]),
    Column("CRON", lambda one: one["cron"]),
    Column("ZONE", lambda one: one["zone"]),
    Column("NEXT", lambda one: _time_in_zone(one, "next_at")),
    Column("LAST JOB", lambda one: one["last_job"], right=True),
    Column("STATE", lambda one: one["last_state"]),
    Column("RUNS", lambda one: one["runs"], right=True),
    Column("SKIPPED", lambda one: one["skipped"], right=True),
    Column("COMMAND", lambda one: one["command"], cut=True),
    Column("CATCH-UP", lambda one: one["catch_up"], wide=True),
    Column("OVERLAP", lambda one: one["overlap"], wide=True),
    Column("BY", lambda one: one["by"], wide=True),
)


@click.group(
    "cron", cls=SubGroup, examples=("depalmactl cron ls", "depalmactl cron add nightly '0 3 * * *' -- ./backup")
)
def cron() -> None:
    """Submit jobs on a schedule. Each scheduled time gives exactly one job, even if a master fails."""


@cron.command(
    "add",
    option_groups={"Schedule": ("--zone", "--catch-up", "--overlap"), **OPTION_GROUPS},
    main_options=main_spec_options("--data", "--output", "--zone", "--overlap"),
    examples=(
        "depalmactl cron add nightly '0 3 * * *' --zone Europe/Berlin -- ./backup",
        "depalmactl cron add poll '*/5 * * * mon-fri' --overlap skip -- ./poll",
    ),
)
@spec_options("cron")
@click.option("--zone", default="UTC", show_default=True, metavar="ZONE", help="The time zone, like Europe/Berlin.")
@click.option(
    "--catch-up",
    type=click.Choice(("one", "all", "none")),
    default="one",
    show_default=True,
    metavar="POLICY",
    help="How many jobs to submit for times that were missed during an outage: one, all or none.",
)
@click.option(
    "--overlap",
    type=click.Choice(("run", "skip")),
    default="run",
    show_default=True,
    metavar="POLICY",
    help="What to do if the last job has not ended yet: run another one, or skip this time.",
)
@click.argument("schedule", metavar="NAME")
@click.argument("times", metavar="CRON")
@click.argument("words", nargs=-1, required=True, metavar="-- CMD ARG… | SCRIPT ARG…", type=click.UNPROCESSED)
@click.pass_context
def add(
    ctx: click.Context,
    /,
    schedule: str,
    times: str,
    words: tuple[str, ...],
    zone: str,
    catch_up: str,
    overlap: str,
    **options: Any,
) -> None:
    """Submit a command or a script on a schedule.

    CRON is 'MINUTE HOUR DAY MONTH WEEKDAY', or a word such as @daily. A script or a project is stored as it is now,
    so the schedule's jobs never run a later edit.
    """
    session: CliSession = ctx.obj
    for name in given_values(options):
        if not OPTIONS[name].scheduled:
            raise click.UsageError(f"{OPTIONS[name].flags[0]} is for single jobs, not for a schedule")
    spec = with_functions(job_spec(ctx, read_command(ctx, words), name=schedule), os.environ)
    warn_of_unknown_places(session, [spec])
    view = session.post_with_uploads(
        schedules.add,
        {
            "name": schedule,
            "cron": times,
            "job": spec,
            "zone": zone,
            "catch_up": catch_up,
            "overlap": overlap,
            "by": login_name(),
        },
    )
    _warn_if_no_host(session, spec)
    if session.structured or session.output == "name":
        show_value(session, view, [], key="name")
    session.narrate(f"schedule {clean(view['name'])}: next at {_time_in_zone(view, 'next_at')}")
    if statement := view["directory"]:
        session.narrate(f"each job {clean(statement)}")


def _warn_if_no_host(session: CliSession, spec: Mapping[str, Any]) -> None:
    """Asks the masters for a dry run of a schedule's job, and warns if no host could ever run that job."""
    with suppress(DepalmaError):  # The schedule exists by now, so the command must not fail.
        cause = session.run(submissions.trial(spec))["no_host"]
        if cause:
            session.warn(f"No host can ever run the jobs of this schedule: {clean(cause)}.")


@cron.command("ls", examples=("depalmactl cron ls", "depalmactl cron ls -o wide"))
@click.pass_obj
def ls(session: CliSession) -> None:
    """List the schedules."""
    found = session.run(schedules.schedules())
    show_rows(session, found, _COLUMNS, key="name")
    for line in schedule_problems(found):
        session.warn(line)


def schedule_problems(found: Sequence[ScheduleViewJson]) -> list[str]:
    """Returns a line for each schedule that skips its runs until a person acts."""
    return [clean(f"schedule {one['name']} skips its runs: {one['problem']}") for one in found if one["problem"]]


@cron.command("show", examples=("depalmactl cron show nightly",))
@click.argument("schedule", metavar="NAME")
@click.pass_obj
def show(session: CliSession, schedule: str) -> None:
    """Show one schedule."""
    view = session.run(schedules.schedule(schedule))
    last = f"{_time_in_zone(view, 'last_at')} ({ago(view['last_at'])})" if view["last_at"] is not None else "-"
    lines = [
        ("Schedule", view["name"]),
        ("Cron", f"{view['cron']} ({view['zone']})"),
        ("Next", _time_in_zone(view, "next_at")),
        ("Problem", view["problem"] and f"it skips its runs: {view['problem']}"),
        ("Last", last),
        ("Last job", view["last_job"]),
        ("Last state", view["last_state"]),
        ("Runs", view["runs"]),
        ("Skipped", view["skipped"]),
        ("Catch-up", view["catch_up"]),
        ("Overlap", view["overlap"]),
        ("By", view["by"]),
        ("Command", view["command"]),
    ]
    show_value(session, view, [line for line in lines if line[1] not in (None, "")], key="name")


@cron.command("rm", examples=("depalmactl cron rm nightly",))
@YES
@click.argument("schedule", metavar="NAME")
@click.pass_obj
def remove(session: CliSession, schedule: str, yes: bool) -> None:
    """Remove a schedule. The jobs that it has submitted are kept."""
    confirmed_if_lossy(session, lambda: schedules.remove(schedule), "Remove it?", yes=yes)
    if session.structured or session.output == "name":
        show_value(session, {"name": schedule}, [], key="name")
    session.narrate(f"schedule {clean(schedule)}: removed")


def _time_in_zone(schedule: ScheduleViewJson, key: Literal["next_at", "last_at"]) -> str:
    """Returns a time of a schedule in the zone that its cron line is written for, with the name of that zone."""
    at = schedule[key]
    if at is None:
        return "-"
    try:
        zone: tzinfo = ZoneInfo(schedule["zone"])
    except ZoneInfoNotFoundError:  # The masters know the zone, but this machine does not.
        zone = UTC
    return datetime.fromtimestamp(at, zone).strftime("%Y-%m-%d %H:%M:%S %Z")
