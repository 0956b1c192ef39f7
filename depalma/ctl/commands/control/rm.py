"""`rm` and `jobs --do rm`: free what ended jobs have stored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from depalma.client.connecting.login import login_name
from depalma.client.routes import job_control
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import users as user_routes
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.failures import REFUSED, Failure
from depalma.ctl.questions import confirmed
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import clean, count, listed, size
from depalma.ctl.session import CliSession
from depalma.model.text.id_lists import split_ids

_CONTENTS = "the files, results and checkpoints"


class _Selection(ids.TargetsType):
    """A list of jobs, each with whether it is named itself, and not only by a range."""

    def parse(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        targets, typed = super().parse(value, param, ctx), set(split_ids(value))
        if any(index is not None for _, index in targets):
            raise click.UsageError("rm removes whole jobs, not single tasks")
        return [(job, job in typed) for job, _ in targets]


@command("rm", examples=("depalmactl rm 42", "depalmactl rm 40-45 last", "depalmactl rm -y 1-500 -o json"))
@click.option("-y", "--yes", is_flag=True, help="Do not ask at a terminal.")
@click.argument("jobs", nargs=-1, required=True, type=_Selection(), metavar="JOB…")
@click.pass_obj
def rm(session: CliSession, jobs: tuple[list[tuple[str, bool]], ...], yes: bool) -> None:
    """Free the files, results and checkpoints of ended jobs.

    Their inputs go too, so they cannot be retried or copied. Their records and what they printed stay. A range or a
    graph's name spares kept jobs and the jobs behind them. Nothing is removed if any other job has not ended, or is
    needed by an unfinished job or by a kept one of its user that stays. `usage --users` lists the largest jobs.
    """
    given = [(int(job), is_named) for argument in jobs for job, is_named in argument]
    named = [job for job, is_named in given if is_named]
    remove(session, named, [job for job, is_named in given if not is_named], yes=yes)


def remove(session: CliSession, named: list[int], selected: list[int], *, yes: bool) -> None:
    """Removes the named jobs, and the selected ones unless they are kept. Errors: Failure if that spares all."""
    done = confirmed(session, lambda: job_control.remove(named, selected), "Delete them for good?", yes=yes)
    if spared := done.get("spared", []):
        why = "since a job with --keep stays with all that it has read"
        said = f"spared {_listed_jobs(spared)}, {why}; name the kept job to remove it: depalmactl rm JOB"
        if set(spared) == {*named, *selected}:
            raise Failure(said, exit_code=REFUSED, code="forbidden")
        session.warn(said)
    if session.structured:
        show_value(session, done, [], key="removed")
        return
    show_ids(session, done["removed"])
    if done["removed"]:
        session.narrate(
            f"removed {_CONTENTS} of {_listed_jobs(done['removed'])}, which frees {size(done['freed_bytes'])}"
        )
    if done["shared_bytes"]:
        session.narrate(f"{size(done['shared_bytes'])} stay, because other jobs or data sets have them too")
    if others := sorted({*named, *selected}.difference(done["removed"], spared)):
        session.narrate(f"already removed or archived: {listed(others, limit=20)}")


def _listed_jobs(jobs: list[int]) -> str:
    return f"job{'s' if len(jobs) > 1 else ''} {listed(jobs, limit=10)}"


def remove_found(session: CliSession, filters: Mapping[str, Any], *, yes: bool) -> None:
    """Removes the caller's jobs among those found, or those of `--user`. Errors: Failure if all are skipped.

    The shared token may remove anybody's results, and a forgotten `--me` could not be undone.
    """
    owners = _owners_by_job(session, filters)
    caller = session.run(user_routes.whoami())
    own_name = caller["name"] if caller["proven"] else login_name()
    jobs = [job for job, owner in owners.items() if filters["user"] or owner == own_name]
    if others := len(owners) - len(jobs):
        skipped = f"skipped {count(others, 'job')} of other users; to remove those, name their user with --user"
        if not jobs:
            raise Failure(skipped, exit_code=REFUSED, code="forbidden")
        session.warn(skipped)
    if jobs:
        remove(session, [], jobs, yes=yes)
    elif session.structured:
        show_value(session, {"removed": [], "freed_bytes": 0, "shared_bytes": 0}, [], key="removed")
    else:
        session.narrate("there are no such jobs")


def _owners_by_job(session: CliSession, filters: Mapping[str, Any]) -> dict[int, str]:
    """Returns the user of every job that a search finds, by the job's id."""
    owners: dict[int, str] = {}
    offset = 0
    while True:
        page = session.run(
            job_routes.search_page({**filters, "sort": None, "offset": offset, "limit": job_routes.PAGE})
        )
        owners |= {job["id"]: job["user"] for job in page["jobs"]}
        offset += job_routes.PAGE
        if offset >= page["total"]:
            for note in page["notes"]:
                session.warn(clean(note))
            return owners
