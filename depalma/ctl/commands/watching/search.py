"""Searches jobs and acts on all that are found, for `jobs`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

import click

from depalma.client.routes import job_control
from depalma.client.routes import jobs as job_routes
from depalma.ctl.failures import REFUSED, Failure
from depalma.ctl.questions import confirmed
from depalma.ctl.render.job_table import show_job_rows
from depalma.ctl.render.output import is_read_at_terminal, show_rows, show_value
from depalma.ctl.render.ranking import best_task_columns, doubt_about
from depalma.ctl.render.text_format import clean, count
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobsFoundJson, JobViewJson, RankedTaskJson
    from depalma.ctl.render.ranking import BestTask


_ACTIONS = {
    "cancel": "cancelled",
    "hold": "held",
    "release": "released",
    "suspend": "suspended",
    "resume": "resumed",
    "retry": "retried",
    "rm": "removed",
}
_SORT_FIELDS = ("id", "name", "user", "state", "priority", "tasks", "started", "finished")
GROUP = click.option("--group", metavar="GROUP", help="List only jobs that asked for this group of hosts.")
HOST = click.option("--host", metavar="HOST", help="List only jobs that run on this host now.")
SORT = click.option(
    "--sort",
    metavar="[-]FIELD",
    help="Sort by id, name, user, state, priority, tasks, started, finished, or a reported number such as loss, "
    "min:loss or max:acc. A minus reverses the order.",
)
DO = click.option(
    "--do",
    "action",
    type=click.Choice(list(_ACTIONS)),
    metavar="ACTION",
    help=f"Act on all these jobs: {', '.join(_ACTIONS)}. Without --user, rm takes only your own.",
)
YES = click.option("-y", "--yes", is_flag=True, help="Do not ask before --do.")


def is_by_reported_number(sort: str | None) -> bool:
    """Returns whether `--sort` names a number that tasks report, such as `loss`, and not a field of jobs."""
    return bool(sort and sort.removeprefix("-") not in _SORT_FIELDS)


def act_on_all(ctx: click.Context, action: str, filters: Mapping[str, Any], *, yes: bool) -> None:
    """Acts on all jobs of a search. Errors: click.UsageError, Failure if all of them belong to others."""
    session: CliSession = ctx.obj
    if ctx.get_parameter_source("limit") is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("--do acts on all jobs that are found; leave out --limit")
    if is_by_reported_number(filters.get("sort")):
        raise click.UsageError("--do would also act on jobs that have not reported this number; leave out --sort")
    wanted = {name: str(value) for name, value in filters.items() if value is not None and name != "archive"}
    for name, value in wanted.items():
        if not value.strip():  # most likely a variable of the shell that is not set
            what = "a word" if name == "q" else f"--{name}"
            raise click.UsageError(f"{what} is empty and would match every job; leave it out if you mean that")
    if action == "rm":
        from depalma.ctl.commands.control.rm import remove_found

        remove_found(session, filters, yes=yes)
        return
    newest = _search_page(session, {"limit": 1, **wanted})["newest"]
    done = confirmed(session, lambda: job_control.change_found(action, wanted, newest), "Go on?", yes=yes)
    matched, refused = done["matched"], done["not_allowed"]
    if not is_read_at_terminal(session):
        lines = [("Found", matched), ("Changed", done["changed"]), ("Not yours", refused)]
        show_value(session, done, lines if refused else lines[:2], key="changed")
    elif not refused or refused < matched:
        session.narrate(f"{_ACTIONS[action]} {done['changed']:,} of {count(matched, 'job')}")
    if refused and refused == matched:
        message = f"found {count(matched, 'job')}, but you may not {action} the jobs of other users"
        raise Failure(message, exit_code=REFUSED, code="forbidden")
    for reason in () if session.structured else done.get("not_done", ()):
        session.narrate(clean(reason))


def show_queue(session: CliSession, limit: int, *, only_of: str | None = None) -> None:
    """Prints the first jobs of the queue, or of those in it that belong to the user `only_of`."""

    def read_page(offset: int, size: int) -> JobsFoundJson:
        page = session.run(job_routes.queue_page(offset, size))
        return {"total": page["total"], "jobs": page["jobs"], "best": [], "notes": []}

    _show_pages(session, read_page, limit, only_of)


def show_found(session: CliSession, limit: int, query: Mapping[str, Any]) -> None:
    """Prints the first jobs that a search finds. If it sorts by a reported number, each job's best task is printed."""

    def read_page(offset: int, size: int) -> JobsFoundJson:
        return _search_page(session, {"offset": offset, "limit": size, **query})

    _show_pages(session, read_page, limit, sort=query["sort"] or "")


def _show_pages(
    session: CliSession,
    read_page: Callable[[int, int], JobsFoundJson],
    limit: int,
    only_of: str | None = None,
    sort: str = "",
) -> None:
    """Reads pages, each by its offset and size, until there are `limit` jobs, and prints them."""
    rows: dict[int, JobViewJson] = {}  # by id, because a job may move to the next page while we read
    best: dict[int, RankedTaskJson] = {}
    offset = 0
    while True:
        page_size = job_routes.PAGE if only_of else min(job_routes.PAGE, limit - len(rows))
        page = read_page(offset, page_size)
        rows |= {job["id"]: job for job in page["jobs"] if only_of in (None, job["user"])}
        best |= {task["job"]: task for task in page["best"]}
        offset += page_size
        if offset >= page["total"] or len(rows) >= limit:
            break
    jobs = list(rows.values())[:limit]
    if best:
        _show_best_tasks(session, jobs, best, sort.removeprefix("-"))
    else:
        show_job_rows(session, jobs)
    if offset < page["total"] or len(rows) > limit:
        session.narrate(f"these are {limit:,} of {count(page['total'], 'job')}; --limit shows more")
    for note in page["notes"]:
        session.warn(clean(note))


def _show_best_tasks(
    session: CliSession, jobs: list[JobViewJson], best: Mapping[int, RankedTaskJson], name: str
) -> None:
    """Prints a row for each job with its task in `best`, which ranks first by the reported number `name`."""
    tasks = [cast("BestTask", {**job, **best[job["id"]]}) for job in jobs]
    if session.structured:
        show_rows(session, [{**job, "best": best[job["id"]]} for job in jobs], (), key="id")
    else:
        show_rows(session, tasks, best_task_columns(tasks, name), key="id")
    if tasks and (doubt := doubt_about(tasks[0], name)):
        session.warn(doubt)


def _search_page(session: CliSession, query: Mapping[str, Any]) -> JobsFoundJson:
    """Returns one page of a search."""
    extra_time_s = 0.0
    if is_by_reported_number(query.get("sort")):
        from depalma.model.output.ranking import RANKING_WAIT_S

        extra_time_s = RANKING_WAIT_S
    return session.run(job_routes.search_page(query, extra_time_s=extra_time_s))
