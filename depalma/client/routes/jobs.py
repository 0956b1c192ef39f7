"""The routes that read jobs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.plain import get

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import JobListJson, JobViewJson, TaskListJson, TaskViewJson, WhyWaitingJson


def job(job_id: int | str) -> ApiCall[JobViewJson]:
    """Returns one job. Errors: Rejected (unknown_job)."""
    return get(f"/v1/jobs/{segment(job_id)}")


def job_when_over(job_id: int, wait_s: float) -> ApiCall[JobViewJson]:
    """Returns a job as soon as it is over, or as it is after `wait_s` seconds."""
    return get(f"/v1/jobs/{job_id}", {"until": "final", "wait": "0s"}, wait_s=wait_s)


def job_page(filters: Mapping[str, object], *, wait_s: float = 0.0) -> ApiCall[JobListJson]:
    """Returns one page of jobs, newest first. Its `next` is the filter `before` of the following page."""
    return get("/v1/jobs", filters, wait_s=wait_s)


def why_waiting(job_id: int | str) -> ApiCall[WhyWaitingJson]:
    """Returns why a job waits."""
    return get(f"/v1/jobs/{segment(job_id)}/why")


def task(name: str) -> ApiCall[TaskViewJson]:
    """Returns one task, named like `42.7`. Errors: Rejected (unknown_job, unknown_task)."""
    return get(f"/v1/tasks/{segment(name)}")


def task_page(job_id: int | str, filters: Mapping[str, object], *, wait_s: float = 0.0) -> ApiCall[TaskListJson]:
    """Returns one page of a job's tasks, by index. The filter `after` is the last index of the page before."""
    return get(f"/v1/jobs/{segment(job_id)}/tasks", filters, wait_s=wait_s)
