"""`events`: what happened. Events are numbered without gaps, so that a reader can continue where it stopped.

`--cluster`, `--counts` and `--at` show the past of the cluster instead.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from depalma.client.routes import history as history_routes
from depalma.client.routes import jobs as job_routes
from depalma.ctl import ids
from depalma.ctl.command import command, refuse_other_options, refuse_without
from depalma.ctl.commands.watching.audit import show_audit_log
from depalma.ctl.option_values import PAST, Whole
from depalma.ctl.render.csv_output import OUTPUT_WITH_CSV, refuse_csv
from depalma.ctl.render.failed_tasks import failure_line
from depalma.ctl.render.output import Column, Row, print_document, print_json, show_rows, show_value
from depalma.ctl.render.text_format import clean, count, duration, listed, moment
from depalma.ctl.session import CliSession
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.routes.json_types import EventViewJson, MarkJson, PastTaskJson

_PAGE = 1000
_DEFAULT_LAST = 50
#: The length of one long poll. It is short, because a frozen leader cannot be told from a long wait.
_WAIT_S = 5
#: Above every event number. Asking for events after it returns none, but gives the oldest and the latest number.
_AFTER_ALL = 10**15

_COUNTS: Final = ("running", "queued", "finished", "failed", "slots", "hosts_up")
_MARK_COLUMNS: Sequence[Column[MarkJson]] = (
    Column("TIME", lambda mark: moment(mark["at"])),
    Column("KIND", lambda mark: mark["kind"]),
    Column("WHAT", lambda mark: mark["text"], cut=True),
)
_TASK_COLUMNS: Sequence[Column[PastTaskJson]] = (
    Column("TASK", lambda task: task["id"]),
    Column("ATTEMPT", lambda task: task["attempt"], right=True),
    Column("HOST", lambda task: task["host"]),
    Column("STARTED", lambda task: moment(task["started_at"])),
    Column("ENDED", lambda task: moment(task["finished_at"])),
    Column("STATE", lambda task: task["state"]),
)


@command(
    "events",
    option_groups={
        "Options": ("--follow", "--last", "--after", "--kind", "--host", "--since", "--until"),
        "Look further back": ("--cluster", "--counts", "--at", "--audit", "--user", "--output"),
    },
    examples=(
        "depalmactl events 42  # what happened to job 42",
        "depalmactl events -f --kind host.",
        "depalmactl events --cluster --host ws17 --since 30d",
        "depalmactl events --at 03:12",
        "depalmactl events --audit --since 7d -o csv > week.csv",
    ),
)
@click.option("-f", "--follow", is_flag=True, help="Print new events as they happen, until Ctrl-C.")
@click.option("-n", "--last", type=Whole(0, 10**18), metavar="N", help="Print the last N (default: 50).")
@click.option(
    "--after", type=Whole(0), metavar="INDEX", help="Print all events after this one. Fails if some are gone."
)
@click.option(
    "--kind",
    metavar="PREFIX",
    help="Print only kinds that start with this, such as host.lost; with --audit, actions that contain it.",
)
@click.option("--host", metavar="HOST", help="Print only what concerns this host.")
@click.option("--since", type=PAST, metavar="TIME", help="Start at this time: yesterday, 2h, 03:00.")
@click.option("--until", type=PAST, metavar="TIME", help="Stop at this time.")
@click.option("--cluster", is_flag=True, help="Show the history of hosts, masters and code, newest first.")
@click.option("--counts", is_flag=True, help="Show the number of tasks, slots and hosts over time.")
@click.option("--at", type=PAST, metavar="TIME", help="Show the cluster as it was at this time.")
@click.option("--audit", is_flag=True, help="Show the audit log: who changed what (administrators only).")
@click.option("--user", metavar="USER", help="With --audit, show only what this user did.")
@OUTPUT_WITH_CSV
@click.argument("job", required=False, type=ids.JOB, metavar="[JOB]")
@click.pass_context
def events(ctx: click.Context, /, job: str | None, last: int | None, **given: Any) -> None:
    """Show what happened recently in the cluster, or to one job, oldest first."""
    session: CliSession = ctx.obj
    period = {"since": given["since"], "until": given["until"]}
    common = ("--last", "--kind", "--since", "--until", "--output")
    if job and any(given[mode] for mode in ("audit", "at", "cluster", "counts")):
        raise click.UsageError("--cluster, --counts, --at and --audit are about the whole cluster: leave out the job")
    if given["audit"]:
        refuse_other_options(ctx, "--audit", "--user", *common)
        show_audit_log(session, {"person": given["user"], "action": given["kind"], **period}, last)
        return
    refuse_csv(session, "--audit")
    refuse_without(ctx, "--audit", "--user")
    if given["at"] is not None:
        refuse_other_options(ctx, "--at", "--host", "--output")
        _show_cluster_at(session, given["at"], given["host"])
    elif given["cluster"] or given["counts"]:
        refuse_other_options(ctx, "--counts" if given["counts"] else "--cluster", "--cluster", "--host", *common)
        filters = {name: given[name] for name in ("counts", "host", "kind", "since", "until")}
        _show_history(session, limit=min(last or _DEFAULT_LAST, _PAGE), **filters)
    else:
        number = session.run(job_routes.job(job))["id"] if job else None
        wanted = _Filter(number, given["kind"], given["host"], **period)
        if last is None and wanted.since is None:
            last = _DEFAULT_LAST
        _show_recent(session, wanted, given["after"], last, follow=given["follow"])


class _Filter(NamedTuple):
    """Conditions on events; None matches all."""

    job: int | None = None
    kind: str | None = None
    host: str | None = None
    since: float | None = None
    until: float | None = None

    def matches(self, event: EventViewJson) -> bool:
        return (
            self.job in (None, event["job"])
            and self.host in (None, event["host"])
            and event["kind"].startswith(self.kind or "")
            and (self.since is None or event["at"] >= self.since)
            and (self.until is None or event["at"] < self.until)
        )


def _show_recent(session: CliSession, wanted: _Filter, after: int | None, last: int | None, *, follow: bool) -> None:
    """Prints the matching events after the number `after`, or else the `last` ones, and with `follow` all new ones."""
    found: Iterable[EventViewJson] = ()
    if after is None:
        found, after = _last_events(session, wanted, last)
        session.be_patient()
    elif not follow:
        found = filter(wanted.matches, _until_now(session, after))
    if follow:
        found = chain(found, filter(wanted.matches, _follow(session, after)))
    if session.output in ("json", "yaml") and not follow:
        print_document(session, list(found))
    else:
        for event in found:
            _print(session, event)


def _last_events(session: CliSession, wanted: _Filter, last: int | None) -> tuple[list[EventViewJson], int]:
    """Returns the last events that match, and the number of the latest event. It reads backwards, page by page."""
    answer = session.run(history_routes.event_page(_AFTER_ALL, 1))
    latest = end = answer["latest"]
    page_size = min(last, _PAGE) if last and wanted == _Filter() else _PAGE
    newest_first: list[EventViewJson] = []
    while end >= max(1, answer["oldest"]) and (last is None or len(newest_first) < last):
        start = max(end - page_size, answer["oldest"] - 1, 0)
        try:
            page = list(_until_now(session, start, end))
            if not page:  # A restore has skipped a trillion numbers, and kept only the last few events before them.
                start = answer["oldest"] - 1
                page = list(_until_now(session, start, end))
        except Rejected as error:
            if error.code != "events_gone":
                raise
            answer = session.run(history_routes.event_page(_AFTER_ALL, 1))  # the oldest ones were dropped meanwhile
            continue
        newest_first += filter(wanted.matches, reversed(page))
        if page and wanted.since is not None and page[0]["at"] < wanted.since:
            break
        end = start
    if 0 < end < answer["oldest"] and wanted != _Filter():
        session.narrate("note: earlier events are no longer kept; --cluster and --audit reach further back")
    return newest_first[:last][::-1], latest


def _until_now(session: CliSession, after: int, latest: int | None = None) -> Iterator[EventViewJson]:
    """Yields the events after `after`, up to `latest` or else to the latest one at the time of the first answer."""
    while True:
        answer = session.run(history_routes.event_page(after, _PAGE))
        latest = answer["latest"] if latest is None else latest
        for event in answer["events"]:
            if event["index"] > latest:
                return
            yield event
            after = event["index"]
        if not answer["events"] or after >= latest:
            return


def _follow(session: CliSession, after: int) -> Iterator[EventViewJson]:
    """Yields the events after `after` as they happen, without end."""
    wait_s = 0  # the first request does not block, so that a cluster that is not there is noticed soon
    while True:
        for event in session.run(history_routes.event_page(after, _PAGE, wait_s=wait_s))["events"]:
            yield event
            after = event["index"]
        session.be_patient()
        wait_s = _WAIT_S


def event_text(event: EventViewJson) -> str:
    """Returns the event as `task.finished 42.7 h1 state=succeeded`."""
    parts = [event["kind"]]
    if event["job"] is not None:
        parts.append(str(event["job"]) if event["task"] is None else f"{event['job']}.{event['task']}")
    if event["host"]:
        parts.append(event["host"])
    parts += [f"{key}={value}" for key, value in event["detail"].items() if value not in (None, "")]
    if failure := event["failure"]:
        parts.append(f"({failure_line(failure)})")
    return clean(" ".join(parts))


def clock(at: float) -> str:
    """Returns the local time of day with milliseconds."""
    return time.strftime("%H:%M:%S", time.localtime(at)) + f".{int(at % 1 * 1000):03d}"


def _print(session: CliSession, event: EventViewJson) -> None:
    """Prints one event on one line: as JSON, as its number for `-o name`, or as text with its time."""
    if session.structured:
        print_json(event)
    elif session.output == "name":
        click.echo(str(event["index"]))
    else:
        day = time.strftime("%Y-%m-%d ", time.localtime(event["at"])) if session.output == "wide" else ""
        click.echo(f"{event['index']:>8}  {day}{clock(event['at'])}  {event_text(event)}")


def _show_history(session: CliSession, /, counts: bool, **filters: Any) -> None:
    """Lists what happened to hosts, masters and the code, newest first; with `counts`, their numbers over time."""
    if counts:
        if any([filters.pop("host"), filters.pop("kind")]):
            raise click.UsageError("--counts is about the whole cluster: leave out --host and --kind")
        _show_counts(session, **filters)
        return
    found = session.run(history_routes.marks(filters))
    show_rows(session, found["marks"], _MARK_COLUMNS, key="kind")
    if found["more"]:
        session.narrate("there is more; --until shows earlier entries")


def _show_counts(session: CliSession, since: float | None, until: float | None, limit: int) -> None:
    """Prints the numbers of tasks, slots and hosts over time, newest first, in at most `limit` rows.

    Intervals for which the masters have no figures are left out.
    """
    found = session.run(history_routes.counts(since, until, bins=max(2, limit)))
    rows = [
        {"at": found["since"] + place * found["step_s"], **{name: found[name][place] for name in _COUNTS}}
        for place, running in enumerate(found["running"])
        if running is not None
    ]
    columns: list[Column[Row]] = [Column("TIME", lambda row: moment(row["at"]))]
    columns += [Column(name.upper().replace("_", " "), itemgetter(name), right=True) for name in _COUNTS]
    show_rows(session, rows[::-1][:limit], columns, key="at")
    session.narrate(f"each row covers {duration(found['step_s'])}; FINISHED and FAILED are totals, the rest averages")


def _show_cluster_at(session: CliSession, at: float, host: str | None) -> None:
    """Shows the leader, the hosts and the running tasks at a time in the past."""
    found = session.run(history_routes.cluster_at(at, host))
    states = Counter(each["state"] for each in found["hosts"])
    lines = [
        ("Time", moment(found["at"])),
        ("Leader", found["leader"] and f"{found['leader']}, term {found['term']}"),
        ("Hosts", listed(f"{number} {state}" for state, number in states.items())),
        ("Not up", listed((each["name"] for each in found["hosts"] if each["state"] != "up"), limit=10)),
        ("Running", found["running"]),
        ("Queued", found["queued"]),
    ]
    show_value(session, found, lines, key="leader")
    if found["tasks"] and session.output in ("table", "wide"):
        click.echo()
        show_rows(session, found["tasks"], _TASK_COLUMNS, key="id")
        if host is None and found["running"] > len(found["tasks"]):
            session.narrate(
                f"these are {len(found['tasks'])} of {count(found['running'], 'task')}; --host shows others"
            )
    for note in found["notes"]:
        session.warn(clean(note))
