"""Chooses among the jobs of a submitted graph, and names them."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Literal

from depalma.client.connecting.login import log_warning
from depalma.errors import Rejected
from depalma.model.text.id_lists import ids_text

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson

#: What is to be done with the jobs of a graph. `change` stands for all other actions that change jobs.
Action = Literal["read", "change", "set", "retry"]
_LISTED = 20


def step_of(job: JobViewJson) -> str:
    """Returns a job's key in its graph, or else its name."""
    return job["graph"]["step"] if job["graph"] else job["name"]


def chosen_for(action: Action, steps: list[JobViewJson], warn: Callable[[str], None] = log_warning) -> list[int]:
    """Returns the jobs of a graph that an action is to name. Errors: Rejected if there is nothing to retry."""
    if action != "read" and (live := [job for job in steps if not job["archived"]]):
        if action == "set" and (archived := [job["id"] for job in steps if job["archived"]]):
            warn(f"these jobs of the graph are in the archive, and cannot be changed: {ids_text(archived)}")
        steps = live
    ids = {job["id"] for job in steps}
    if action == "retry":  # What another step has cancelled comes back with that step.
        steps = [
            job for job in steps if has_failed(job) or (job["tasks"]["cancelled"] and job["cancelled_for"] not in ids)
        ]
        if not steps:
            raise Rejected("no step has failed or was cancelled; to repeat a graph, submit it again", code="rejected")
    return [job["id"] for job in steps]


def has_failed(job: JobViewJson) -> bool:
    """Returns whether a task of a job has failed, even if others still run."""
    return bool(job["tasks"]["failed"] or job["tasks"]["lost"])


def not_one_job(text: str, steps: list[JobViewJson]) -> Rejected:
    """Returns the error for a graph's name where one job is needed."""
    some = ", ".join(f"{step_of(job)} ({job['id']})" for job in steps[:_LISTED]) + ", …" * (len(steps) > _LISTED)
    return Rejected(f"{text} is a graph, but one job is needed here; its steps are {some}", code="bad_field")
