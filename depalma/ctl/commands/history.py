"""The past of the cluster: `events --cluster`, `--counts` and `--at`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import click

from depalma.client.routes import history as history_routes
from depalma.ctl.render.output import Column, Row, show_rows, show_value
from depalma.ctl.render.text_format import clean, count, duration, listed, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import MarkJson, PastTaskJson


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


def show_history(session: CliSession, /, counts: bool, **filters: Any) -> None:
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


def show_cluster_at(session: CliSession, at: float, host: str | None) -> None:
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
