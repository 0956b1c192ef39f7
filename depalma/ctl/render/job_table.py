"""Lists of jobs as tables."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from depalma.ctl.render.eta import calls_text, is_job, progress_bar, tasks_failed, tasks_over, tasks_text
from depalma.ctl.render.job_ending import cause
from depalma.ctl.render.output import Column, is_read_at_terminal, show_rows
from depalma.ctl.render.text_format import ago, clean, duration, listed
from depalma.ctl.session import CliSession
from depalma.model.task_states import FINAL_STATES, counts_of

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AttemptViewJson, JobViewJson
    from depalma.ctl.render.eta import JobOrTask


#: The counts that `progress` names.
_REMARKABLE = counts_of("failure", "cut_short")


def progress(job: JobViewJson) -> str:
    """Returns `12/100`, with what has failed or was pruned: `12/100 (3 failed)`. Of pilots, it counts the calls."""
    if calls := job.get("calls"):
        ended = calls["succeeded"] + calls["failed"] + calls["cancelled"]
        failed = f" ({calls['failed']} failed)" if calls["failed"] else ""
        return f"{ended}/{ended if calls['is_final'] else '?'}{failed}"
    tasks = job["tasks"]
    bad = [f"{tasks[state]} {state}" for state in _REMARKABLE if tasks[state]]
    return f"{tasks_over(job)}/{tasks['total']}" + (f" ({', '.join(bad)})" if bad and tasks["total"] > 1 else "")


def running_time(view: JobOrTask | AttemptViewJson, now: float | None = None) -> str:
    """Returns how long a job, task or attempt has run, or ran. Waiting for a retry does not count."""
    if view["started_at"] is None:
        return "-"
    paused_since, paused_s = (view["paused_since"], view["paused_s"]) if is_job(view) else (None, 0.0)
    end = view["finished_at"] if view["finished_at"] is not None else (paused_since or now or time.time())
    return duration(max(0.0, end - view["started_at"] - paused_s))


def remark(job: JobViewJson) -> str:
    """Returns what a job's state does not say: that it can never start, why it waits, or why it failed."""
    if job["never_starts"]:
        return "no host can run it"
    if job.get("calls") and job["state"] in ("running", "succeeded"):  # Some of its tasks nearly always wait.
        return calls_text(job)
    if (reused := job["tasks"]["reused"]) and job["state"] == "succeeded":
        return "reused" if reused == job["tasks"]["total"] else f"{reused:,} reused"
    has_ended_by_failure = job["cause"] and job["finished_at"] is not None and not job["is_cancelled"]
    return clean(job["cause"]) if has_ended_by_failure else cause(job)


def _status(job: JobViewJson) -> str:
    """Returns the column STATUS: a progress bar if the job has one, else why it waits or how it ended."""
    if job["state"] in FINAL_STATES or job["never_starts"] or job.get("calls"):
        return remark(job)
    failed = tasks_failed(job)
    return (progress_bar(job) or remark(job)) + (f", {failed} failed" if failed else "")


#: Scripts read these columns by position, so their order must not change.
JOB_COLUMNS: Sequence[Column[JobViewJson]] = (
    Column("ID", lambda job: job["id"], right=True),
    Column("STATE", lambda job: job["state"]),
    Column("NAME", lambda job: job["name"], cut=True),
    Column("USER", lambda job: job["user"]),
    Column("TASKS", progress),
    Column("SUBMITTED", lambda job: ago(job["submitted_at"])),
    Column("TIME", running_time, right=True),
    Column("EXIT", lambda job: job["exit_code"], right=True),
    Column("PRIORITY", lambda job: job["priority"], right=True, wide=True),
    Column("GROUP", lambda job: job["group"], wide=True, cut=True),
    Column("TAGS", lambda job: listed(job["tags"]), wide=True, cut=True),
    Column("CODE", lambda job: job["code_index"], right=True, wide=True),
    Column("COMMAND", lambda job: job["command"], wide=True, cut=True),
    Column("REASON", lambda job: job["reason"], wide=True, cut=True),
)


_TERMINAL_COLUMNS: Sequence[Column[JobViewJson]] = (
    *JOB_COLUMNS[:3],
    Column("USER", lambda job: job["user"], cut=True),
    Column("TASKS", tasks_text),
    Column("AGE", lambda job: duration(time.time() - job["submitted_at"]), right=True),
    Column("TIME", running_time, right=True, optional=True),
    Column("EXIT", lambda job: job["exit_code"], right=True, optional=True),
    Column("STATUS", _status, cut=True, narrowest=22),
)
_PROGRESS: Column[JobViewJson] = Column("PROGRESS", progress_bar, wide=True)


def show_job_rows(session: CliSession, jobs: Sequence[JobViewJson]) -> None:
    """Prints jobs. A terminal gets a bar for each running one, and a reason for those that wait or have failed."""
    columns: Sequence[Column[JobViewJson]] = JOB_COLUMNS
    if session.output == "table" and is_read_at_terminal(session):
        columns = _TERMINAL_COLUMNS
    elif any(job["progress"] for job in jobs):
        columns = (*JOB_COLUMNS, _PROGRESS)
    show_rows(session, jobs, columns, key="id")
