"""`submit --dry-run`: where and when a job would run."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count, duration, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import GraphTrialJson, TrialViewJson


def show_trial(session: CliSession, view: TrialViewJson) -> None:
    """Prints the leader's forecast of where and when a job would run."""
    lines: list[tuple[str, object]] = [("Tasks", view["tasks"])]
    if view["command_line"]:
        lines.append(("Runs", view["command_line"]))
    if reuse := view["reuse"]:
        lines += [("Reuse", line) for line in reuse["lines"]]
        if reuse["reused"] == view["tasks"]:
            show_value(session, view, lines, key="tasks")
            return
    lines += [("At once", f"{count(tasks, 'task')} on {host}") for host, tasks in view["starting"].items()]
    if view["waiting"]:
        lines.append(("Waiting", count(view["waiting"], "task")))
    if not view["starting"]:
        lines.append(("Starts", _when(view)))
    lines += [("", line) for line in view["lines"]]
    show_value(session, view, lines, key="tasks")


def show_graph_trial(session: CliSession, trial: GraphTrialJson) -> None:
    """Prints for each job of a graph which tasks would be reused, and why the others would run."""
    lines = [(job["name"], line) for job in trial["jobs"] for line in job["lines"]]
    show_value(session, trial, lines, key="jobs")


def _when(view: TrialViewJson) -> str:
    """Returns when the job would start, in words."""
    about, latest = view["starts_about"], view["starts_by"]
    words = f"{moment(latest)} at the latest" if latest is not None else ""
    if about is None:
        return words or f"nobody can say when: {view['forecast']}"
    left_s = about - time.time()
    soon = f"in about {duration(left_s)} ({moment(about)})" if left_s > 1 else "any moment"
    return f"{soon}: {view['forecast']}{'; ' + words if words else ''}"
