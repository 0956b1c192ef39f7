"""How a job's end becomes an exit code and a line for humans."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.routes import jobs as job_routes
from depalma.ctl import failures
from depalma.ctl.render.eta import calls_text
from depalma.ctl.render.text_format import clean, duration
from depalma.ctl.session import CliSession
from depalma.model.task_states import UNDONE_STATES, counts_of

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


def exit_code(session: CliSession, view: JobViewJson) -> int:
    """Returns the code that `wait`, `run` and `submit --wait` exit with for a finished job.

    If a job that did not succeed has no exit code of its own, the masters are asked for a task that ended badly, and
    that task's code or signal is used.
    """
    if view["state"] == "succeeded":
        return 0
    code = view["exit_code"]
    if code:
        return as_exit_code(code, None)
    for state in UNDONE_STATES:
        tasks = session.run(job_routes.task_page(view["id"], {"state": state, "limit": 1}))["tasks"]
        if tasks:
            return as_exit_code(tasks[0]["exit_code"], tasks[0]["signal"])
    return failures.FAILED


def as_exit_code(code: int | None, signal: int | None) -> int:
    """Returns the exit code for a task that did not succeed: never 0, and 128+n for signal n, as in a shell."""
    if signal:
        return 128 + signal
    if code and code < 0:
        return 128 - code
    return min(code, 255) if code else failures.FAILED


def cause(view: JobViewJson) -> str:
    """Returns why the job ended as it did, without the state with which the master's reason may begin."""
    return clean(view["reason"]).removeprefix(f"{view['state']}: ")


def ending(view: JobViewJson, *, with_reason: bool = True) -> str:
    """Returns one line that says how a job ended."""
    tasks = view["tasks"]
    took = duration((view["finished_at"] or 0) - view["submitted_at"]) if view["finished_at"] else ""
    ends = counts_of("success", "cut_short", "failure", "withdrawn")
    parts = [f"{tasks[end]} {end}" for end in ends if tasks[end]]
    reason = f": {cause(view)}" if with_reason and view["reason"] else ""
    counted = f" ({', '.join(parts)} of {tasks['total']})" if tasks["total"] > 1 else ""
    if calls := calls_text(view):
        counted = f" ({calls})"
    reused = f", {tasks['reused']} reused" if tasks["total"] > 1 else ", reused"
    return f"job {view['id']} {view['state']}{counted} after {took}{reused * bool(tasks['reused'])}{reason}"
