"""What `show`, `why` and `wait` say about a graph as a whole."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from depalma.client.jobs.graph_steps import has_failed, step_of
from depalma.ctl.render.job_table import remark, running_time
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import clean, listed
from depalma.ctl.session import CliSession
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson


def _reason(job: JobViewJson) -> str | None:
    reasons = ("files removed" if job["removed"] else "", "" if job["state"] == "succeeded" else remark(job))
    return "; ".join(filter(None, reasons)) or None


_COLUMNS: Sequence[Column[JobViewJson]] = (
    Column("JOB", lambda job: job["id"], right=True),
    Column("STEP", step_of),
    Column("STATE", lambda job: job["state"]),
    Column("TASKS", lambda job: None if job["awaits_tasks"] else job["tasks"]["total"], right=True),
    Column("RAN", lambda job: job["tasks"]["succeeded"] - job["tasks"]["reused"], right=True),
    Column("REUSED", lambda job: job["tasks"]["reused"], right=True),
    Column("FAILED", lambda job: job["tasks"]["failed"] + job["tasks"]["lost"], right=True),
    Column("TIME", running_time, right=True),
    Column("REASON", _reason, cut=True),
)


def place_of(job: JobViewJson) -> str:
    """Returns which step of which graph a job is; empty if it is none."""
    if not (graph := job["graph"]):
        return ""
    values = "".join(f", {name}={value}" for name, value in graph["parameters"].items())
    name = f"graph:{graph['name']}, " if graph["name"] else ""
    return f"{name}step {graph['step']}{values}; see: depalmactl show graph:{graph['first_job']}"


def show_steps(session: CliSession, steps: Sequence[JobViewJson]) -> None:
    """Prints the table of a graph's steps, the values of its parameters, and where it has failed."""
    show_rows(session, steps, _COLUMNS, key="id")
    values = {name: value for job in steps if job["graph"] for name, value in job["graph"]["parameters"].items()}
    if values:
        session.narrate(clean("parameters: " + ", ".join(f"{name}={value}" for name, value in values.items())))
    name_failures(session, steps)


def failures_text(failed: Sequence[JobViewJson]) -> str:
    """Returns a clause such as `step train (job 3) failed`."""
    names = (f"step {step_of(job)} (job {job['id']})" if job["graph"] else f"job {job['id']}" for job in failed)
    return clean(f"{listed(names, limit=5)} failed")


def name_failures(session: CliSession, jobs: Sequence[JobViewJson]) -> list[JobViewJson]:
    """If several jobs are all of one graph, says which have failed and what to do next, and returns those."""
    first_jobs = {job["graph"] and job["graph"]["first_job"] for job in jobs}
    failed = list(filter(has_failed, jobs)) if len(jobs) > 1 == len(first_jobs) and None not in first_jobs else []
    if failed:
        graph = f"graph:{first_jobs.pop()}"
        advice = f"see: depalmactl why {graph}; to go on from there: depalmactl retry {graph}"
        session.narrate(f"{failures_text(failed)}; {advice}")
    return failed


def telling_step(session: CliSession, steps: Sequence[JobViewJson]) -> int:
    """Returns the job that best explains how a graph stands, and says which step that is."""
    ids, failed = {job["id"] for job in steps}, list(filter(has_failed, steps))
    unfinished = sorted(
        (job for job in steps if job["state"] not in FINAL_STATES), key=lambda job: job["state"] == "blocked"
    )
    cancelled = [job for job in steps if job["state"] == "cancelled" and job["cancelled_for"] not in ids]
    job = next(iter(failed or unfinished or cancelled), steps[-1])
    if not session.structured and session.output != "name":
        about = failures_text(failed) if failed else clean(f"step {step_of(job)} (job {job['id']}) is {job['state']}")
        click.echo(f"In this graph, {about if failed or unfinished or cancelled else 'no step has failed'}.\n")
    return job["id"]
