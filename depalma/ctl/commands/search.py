"""`search`: find, count and sort any number of jobs, and act on all of them."""

from __future__ import annotations

import sys
from typing import Any

import click

from depalma.ctl.command import command
from depalma.ctl.commands.jobs import JOB_COLUMNS
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import show_rows, show_value
from depalma.ctl.render.text_format import clean, count
from depalma.ctl.session import CliSession
from depalma.ctl.time_options import PAST

_ACTIONS = ("cancel", "hold", "release", "suspend", "resume", "retry")
_PAGE = 1_000
LIMIT = click.option("--limit", type=Whole(1), default=50, show_default=True, metavar="N", help="List so many.")


@command(
    "search",
    examples=(
        "depalmactl search resnet --state failed --sort -finished",
        "depalmactl search --user ann --archive --since 90d",
        "depalmactl search --tag sweep-7 --state queued --do cancel",
    ),
)
@click.option("--state", metavar="STATE,…", help="Only jobs in these states.")
@click.option("--user", metavar="NAME", help="Only jobs of this user.")
@click.option("--tag", metavar="TAG", help="Only jobs with this tag.")
@click.option("--group", metavar="GROUP", help="Only jobs for this group of hosts.")
@click.option("--host", metavar="HOST", help="Only jobs that have tasks there now.")
@click.option("--since", type=PAST, help="Only jobs submitted then or later.")
@click.option("--until", type=PAST, help="Only jobs submitted before.")
@click.option("--archive", is_flag=True, help="Search the archive too.")
@click.option("--sort", metavar="[-]FIELD", help="id, name, user, state, priority, tasks, started or finished (-id).")
@LIMIT
@click.option("--do", "action", type=click.Choice(_ACTIONS), help="Do this with all jobs that are found.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask before --do.")
@click.argument("words", nargs=-1, metavar="[WORD…]")
@click.pass_context
def search(
    ctx: click.Context, /, words: tuple[str, ...], limit: int, action: str | None, yes: bool, **filters: Any
) -> None:
    """Find the jobs that have all the words in their id, name, user, tags or command."""
    session: CliSession = ctx.obj
    filters["q"] = " ".join(words) or None
    if action is None:
        show_jobs(session, "/v1/search/jobs", limit, **filters)
        return
    if ctx.get_parameter_source("limit") is click.core.ParameterSource.COMMANDLINE:
        raise click.UsageError("--do acts on all jobs that are found; leave out --limit")
    wanted = {name: str(value) for name, value in filters.items() if value is not None and name != "archive"}
    if blank := [name for name, value in wanted.items() if not value.strip()] + ["q"] * (words == ("",)):
        what = "a word" if blank[0] == "q" else f"--{blank[0]}"
        raise click.UsageError(f"{what} is empty and would match every job; leave it out if that is meant")
    _act(session, action, wanted, ask=not yes and sys.stdin.isatty())


def _act(session: CliSession, action: str, wanted: dict[str, str], *, ask: bool) -> None:
    from depalma.ctl.spec.job_options import login_name

    found = session.get("/v1/search/jobs", limit=1, **wanted)
    if found["total"] and ask:
        click.confirm(f"{action.capitalize()} {count(found['total'], 'job')}?", abort=True, err=True)
    body = {"action": action, "search": wanted, "newest": found["newest"], "by": login_name()}
    done = session.post("/v1/jobs/bulk", body)
    lines = [("Found", done["matched"]), ("Changed", done["changed"]), ("Not yours", done["not_allowed"])]
    show_value(session, done, lines if done["not_allowed"] else lines[:2], key="changed")


def show_jobs(session: CliSession, path: str, limit: int, **filters: Any) -> None:
    """Prints the first jobs of a list that comes in pages, and says how many there are."""
    rows: dict[int, Any] = {}
    for offset in range(0, limit, _PAGE):
        page = session.get(path, offset=offset, limit=min(_PAGE, limit - offset), **filters)
        rows |= {job["id"]: job for job in page["jobs"]}
        if offset + _PAGE >= page["total"]:
            break
    show_rows(session, list(rows.values()), JOB_COLUMNS, key="id")
    if page["total"] > len(rows):
        session.narrate(f"{len(rows):,} of {count(page['total'], 'job')}; more with --limit")
    for note in page.get("notes", ()):
        session.warn(clean(note))
