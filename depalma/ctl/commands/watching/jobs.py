"""`jobs`: lists and finds jobs."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from depalma.client.connecting.login import login_name
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import users as user_routes
from depalma.ctl.command import command, refuse_other_options
from depalma.ctl.commands.watching import search
from depalma.ctl.option_values import PAST, Parsed, Whole
from depalma.ctl.render.job_table import progress, show_job_rows
from depalma.ctl.render.output import is_read_at_terminal, print_json
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.model.task_states import FAILURE_STATES, STATE_WORDS, WAITING_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


#: `jobs -w` polls with this pause, however much happens in the cluster.
_WATCH_PAUSE_S = 0.25
#: How far the list of jobs looks back by default.
_RECENT_S = 3600
_WATCH_OPTIONS = (
    "--me",
    "--failed",
    "--state",
    "--since",
    "--until",
    "--all",
    "--user",
    "--name",
    "--tag",
    "--graph",
    "--limit",
)
#: What other tools call our states.
_OTHER_STATES = {"pending": ",".join(WAITING_STATES), "completed": "succeeded", "timeout": "timed_out"}


def _states(text: str) -> str:
    """Returns states, separated by commas, as the API takes them. Errors: ValueError."""
    states = ",".join(_OTHER_STATES.get(word, word) for word in text.lower().split(","))
    wrong = [word for word in states.split(",") if word not in STATE_WORDS]
    if wrong:
        raise ValueError(f"{wrong[0]!r} is not a state; choose from: {', '.join(STATE_WORDS)}")
    return states


@command(
    "jobs",
    main_options={
        "--me": "List only your own jobs.",
        "--failed": "List the jobs that failed, timed out or were lost.",
        "--waiting": "List the queue, in the order in which jobs get hosts.",
        "--state": "List only these states, such as running or succeeded.",
        "--since": "List jobs back to this time: yesterday, 2d, 03:00.",
        "--all": "List all jobs, not only those of the last hour.",
        "--user": "List only the jobs of this user.",
        "--tag": "List only jobs with this tag.",
        "--sort": "Sort by a field, or by a reported number such as loss.",
        "--watch": "Print a line for each change, until Ctrl-C.",
        "--do": "Act on all these jobs, as with cancel, retry or rm.",
    },
    option_groups={
        "Which jobs": (
            "--me", "--failed", "--waiting", "--state", "--since", "--until", "--all",
            "--user", "--name", "--tag", "--graph", "--group", "--host",
        ),
        "What to do with them": ("--sort", "--limit", "--watch", "--do", "--yes"),
    },
    examples=(
        "depalmactl jobs --me",
        "depalmactl jobs --failed --since yesterday",
        "depalmactl jobs resnet --sort -finished",
        "depalmactl jobs --me --sort -val/acc  # your best runs ever",
        "depalmactl jobs --tag sweep-7 --state queued --do cancel",
        "depalmactl retry --memory 8G $(depalmactl jobs --me --failed --since 1d -o name)",
    ),
)  # fmt: skip
@click.option("--me", is_flag=True, help="List only your own jobs.")
@click.option("--failed", is_flag=True, help="List the jobs that failed, timed out or were lost.")
@click.option("--waiting", is_flag=True, help="List the queue, in the order in which jobs get hosts.")
@click.option(
    "--state",
    type=Parsed("states", _states),
    metavar="STATE,…",
    help=f"List only these states: {', '.join(STATE_WORDS)}.",
)
@click.option(
    "--since", type=PAST, metavar="TIME", help="Leave out jobs that ended before this time: yesterday, 2d, 03:00."
)
@click.option("--until", type=PAST, metavar="TIME", help="Leave out jobs that were submitted after this time.")
@click.option("-a", "--all", "everything", is_flag=True, help="List older jobs too, as far as they are kept.")
@click.option("-u", "--user", metavar="USER", help="List only the jobs of this user.")
@click.option("--name", metavar="NAME", help="List only jobs with this name. It may contain * and ?.")
@click.option("--tag", metavar="TAG", help="List only jobs with this tag.")
@click.option("--graph", metavar="NAME", help="List only the steps of graphs with this name, or this first job.")
@search.GROUP
@search.HOST
@search.SORT
@click.option("--limit", type=Whole(1), metavar="N", help="List at most N jobs (default: 100 at a terminal).")
@click.option("-w", "--watch", is_flag=True, help="Print a line for each change, until Ctrl-C.")
@search.DO
@search.YES
@click.argument("words", nargs=-1, metavar="[WORD…]")
@click.pass_context
def jobs(ctx: click.Context, /, waiting: bool, watch: bool, action: str | None, yes: bool, **given: Any) -> None:
    """List jobs, newest first.

    By default these are the jobs that wait or run, and those that ended in the last hour. Words are looked for in the
    id, name, user, tags and command. With words or --failed, older jobs are listed too.

    --sort with a reported number lists the best task of each job that has reported it, however old.
    """
    session: CliSession = ctx.obj
    limit = given["limit"] or (100 if is_read_at_terminal(session) else sys.maxsize)
    if waiting:
        refuse_other_options(ctx, "--waiting", "--limit", "--me", "--user")
    elif watch:
        refuse_other_options(ctx, "--watch", *_WATCH_OPTIONS)
    if given["words"] and (waiting or watch):
        raise click.UsageError("--waiting and --watch cannot search for words")
    filters = _filters(session, given)
    if waiting:
        search.show_queue(session, limit, only_of=filters["user"])
    elif watch:
        for row in _changes(session, filters, limit):
            _print_change(session, row)
    elif action:
        search.act_on_all(ctx, action, _search_query(filters, given), yes=yes)
    elif any(given[name] for name in ("words", "group", "host", "sort")):
        search.show_found(session, limit, _search_query(filters, given))
    else:
        _list(session, filters, limit)


def _filters(session: CliSession, given: Mapping[str, Any]) -> dict[str, Any]:
    """Turns the options of `jobs` into the API's filters for the list of jobs.

    `--failed` becomes a list of states and `--me` a user. `all` includes older jobs, which a search for words, for
    failures or by a reported number does without `--all`.

    Errors: click.UsageError.
    """
    filters = {name: given[name] for name in ("state", "tag", "name", "graph", "user", "since", "until")}
    if given["failed"]:
        if given["state"]:
            raise click.UsageError("give either --failed or --state")
        filters["state"] = ",".join(FAILURE_STATES)
    if given["me"]:
        if given["user"] is not None:
            raise click.UsageError("give either --me or --user")
        filters["user"] = _own_name(session)
    is_ranking = search.is_by_reported_number(given["sort"])
    filters["all"] = "1" if is_ranking or given["everything"] or given["failed"] or given["words"] else None
    return filters


def _own_name(session: CliSession) -> str:
    """Returns the user for `--me`: the owner of a personal token, or else the login name."""
    caller = session.run(user_routes.whoami())
    return caller["name"] if caller["proven"] else login_name()


def _search_query(filters: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the query for a search in which the filters mean what they mean for the list of jobs."""
    query = {name: filters[name] for name in ("state", "tag", "name", "graph", "user", "until")}
    query |= {name: given[name] for name in ("group", "host", "sort")}
    query["q"] = " ".join(given["words"]) if given["words"] else None
    query["archive"] = bool(filters["all"]) or filters["since"] is not None
    query["ended_since"] = filters["since"] if query["archive"] else time.time() - _RECENT_S
    return query


def _list(session: CliSession, filters: Mapping[str, Any], limit: int) -> None:
    """Prints the table of the jobs that match the filters, and hints on failed jobs, further jobs or an empty list."""
    found = session.run(job_routes.job_list(filters, limit))
    rows = found["jobs"]
    show_job_rows(session, rows)
    failed = next((row["id"] for row in rows if row["cause"]), None)
    if failed and session.output == "table" and is_read_at_terminal(session):
        session.narrate(f"for the error of a job, and what helps: depalmactl why {failed}")
    if found["next"] is not None:
        session.narrate(f"there are more than {limit} jobs; --limit shows more")
    elif not rows and session.output in ("table", "wide"):
        such = " such" if any(value is not None for name, value in filters.items() if name != "all") else ""
        recent = "" if filters["all"] or filters["since"] else " now or in the last hour; --all shows older ones"
        session.narrate(f"there are no{such} jobs{recent}")
    for note in found["notes"]:
        session.narrate(f"note: {clean(note)}")


def _changes(session: CliSession, filters: Mapping[str, Any], limit: int) -> Iterator[JobViewJson]:
    """Yields each job first as it is, then whenever its state or its counts change. It never ends."""
    seen: dict[int, object] = {}
    index: str | None = None
    while True:
        query = {**filters, "limit": min(limit, job_routes.PAGE)}
        page, index = session.run(job_routes.job_page_when_changed(query, index, wait_s=5))
        session.be_patient()
        if page["more"] and limit > job_routes.PAGE:
            page = session.run(job_routes.job_list(filters, limit))
        for row in reversed(page["jobs"]):
            mark = (row["state"], row["tasks"])
            if seen.get(row["id"]) != mark:
                seen[row["id"]] = mark
                yield row
        time.sleep(_WATCH_PAUSE_S)


def _print_change(session: CliSession, row: JobViewJson) -> None:
    """Prints the line of `jobs --watch` for a job that is new in the list or has changed."""
    if session.structured:
        print_json(row)
    elif session.output == "name":
        click.echo(row["id"])
    else:
        name = clean(row["name"])
        click.echo(f"{time.strftime('%H:%M:%S')}  {row['id']:>6}  {row['state']:<10} {progress(row):<12} {name}")
