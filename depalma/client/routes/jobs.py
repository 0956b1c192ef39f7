"""The routes that read jobs and tasks: one by one, in lists, and with the reasons for their states."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from depalma.client.http.transport import segment
from depalma.client.routes.plain import ask, get, get_unless_refused

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        ExplanationJson,
        JobEndingsJson,
        JobListJson,
        JobsFoundJson,
        JobViewJson,
        NamedJobJson,
        QueuePageJson,
        StoredCallJson,
        TaskListJson,
        TaskViewJson,
        WhyWaitingJson,
    )

#: How many jobs or tasks one request asks for.
PAGE = 1000


def _when_changed(
    path: str, params: Mapping[str, object], index: str | None, wait_s: float
) -> ApiCall[tuple[Any, str | None]]:
    """Makes a long poll, and returns the decoded answer with the `index` for the next one.

    The master answers when its state is newer than `index`, or after `wait_s`. Without an index it answers at once.
    """
    answer = yield from ask(path, {**params, "index": index}, wait_s=wait_s if index else None)
    return answer.json(), answer.headers.get("depalma-index")


# ---------------------------------------------------------------- one job


def _job_path(job_id: int | str) -> str:
    return f"/v1/jobs/{segment(job_id)}"


def job(job_id: int | str, *, stale: bool = False) -> ApiCall[JobViewJson]:
    """Returns one job. With `stale`, any master answers, also without a leader. Errors: Rejected (unknown_job)."""
    return get(_job_path(job_id), {"consistency": "stale" if stale else None})


def named(name: str, task: str) -> ApiCall[NamedJobJson]:
    """Returns the job or graph that a name stands for, seen from a task if any. Errors: Rejected (unknown_job)."""
    return get("/v1/job-names", {"name": name, "task": task or None})


def job_when_over(job_id: int, wait_s: float) -> ApiCall[JobViewJson]:
    """Returns a job as soon as it is over, or as it is after `wait_s` seconds."""
    return get(_job_path(job_id), {"until": "final"}, wait_s=wait_s)


def job_when_changed(job_id: int, index: str | None, wait_s: float) -> ApiCall[tuple[JobViewJson, str | None]]:
    """Long-polls a job, and returns it with the `index` for the next call. Without an index it does not wait."""
    return _when_changed(_job_path(job_id), {}, index, wait_s)


def why_waiting(job_id: int | str, what_if: Mapping[str, object] = {}) -> ApiCall[WhyWaitingJson]:
    """Returns why a job waits, or why it would wait if it had the fields of `what_if`, such as `memory_bytes`."""
    return get(f"{_job_path(job_id)}/why", what_if)


def _explanation_path(job_id: int | str, index: int | None) -> str:
    return f"{_job_path(job_id) if index is None else task_path(f'{job_id}.{index}')}/explain"


def explanation(job_id: int | str, index: int | None = None) -> ApiCall[ExplanationJson]:
    """Returns sentences on why a job, or its task of this index, waits, ran where it ran, or failed."""
    return get(_explanation_path(job_id, index))


def explanation_unless_refused(job_id: int) -> ApiCall[ExplanationJson | None]:
    """Returns sentences on why a job waits or has failed, or None if the master refuses the request."""
    return get_unless_refused(_explanation_path(job_id, None))


# ---------------------------------------------------------------- lists of jobs

_JOBS_PATH = "/v1/jobs"


def job_page(filters: Mapping[str, object]) -> ApiCall[JobListJson]:
    """Returns one page of jobs, newest first. Its `next` is the filter `before` of the following page."""
    return get(_JOBS_PATH, filters)


def job_page_when_changed(
    filters: Mapping[str, object], index: str | None, wait_s: float
) -> ApiCall[tuple[JobListJson, str | None]]:
    """Long-polls a page of jobs, and returns it with the `index` for the next call. Without one it does not wait."""
    return _when_changed(_JOBS_PATH, filters, index, wait_s)


def job_list(filters: Mapping[str, object], limit: int = sys.maxsize) -> ApiCall[JobListJson]:
    """Returns up to `limit` jobs, newest first, as if they were one page. Its `next` is set if there may be more."""
    found: list[JobViewJson] = []
    while True:
        page = yield from job_page({**filters, "limit": min(PAGE, limit - len(found))})
        found += page["jobs"]
        # The archive is searched in parts, so a page may be empty without being the last.
        if page["next"] is None or len(found) >= limit:
            return {**page, "jobs": found}
        filters = {**filters, "before": page["next"]}


def endings_unless_refused(jobs: Iterable[int]) -> ApiCall[JobEndingsJson | None]:
    """Returns these jobs with their directories, up to the first that is unfinished, archived or unknown."""
    return get_unless_refused("/v1/job-endings", {"jobs": ",".join(map(str, jobs))})


def search_page(query: Mapping[str, object], *, extra_time_s: float = 0.0) -> ApiCall[JobsFoundJson]:
    """Returns one page of a search for jobs. `extra_time_s` is added to the timeout, for a search that is slow."""
    return get("/v1/search/jobs", query, extra_time_s=extra_time_s)


def queue_page(offset: int, limit: int) -> ApiCall[QueuePageJson]:
    """Returns waiting jobs, in the order in which they get hosts."""
    return get("/v1/queue", {"offset": offset, "limit": limit})


# ---------------------------------------------------------------- tasks


def task_path(name: str) -> str:
    """Returns the path of a task that is named like `42.7`."""
    return f"/v1/tasks/{segment(name)}"


def task(name: str) -> ApiCall[TaskViewJson]:
    """Returns one task, named like `42.7`. Errors: Rejected (unknown_job, unknown_task)."""
    return get(task_path(name))


def task_call(name: str) -> ApiCall[StoredCallJson]:
    """Returns what is stored of a task's call. Errors: Rejected (no_result, not_finished, result_gone)."""
    return get(f"{task_path(name)}/call")


def task_when_over(name: str, wait_s: float) -> ApiCall[TaskViewJson]:
    """Returns a task as soon as it is over, or as it is after `wait_s` seconds."""
    return get(task_path(name), {"until": "final"}, wait_s=wait_s)


def task_when_changed(name: str, index: str | None, wait_s: float) -> ApiCall[tuple[TaskViewJson, str | None]]:
    """Long-polls a task, and returns it with the `index` for the next call. Without an index it does not wait."""
    return _when_changed(task_path(name), {}, index, wait_s)


def _tasks_path(job_id: int | str) -> str:
    return f"{_job_path(job_id)}/tasks"


def task_page(job_id: int | str, filters: Mapping[str, object]) -> ApiCall[TaskListJson]:
    """Returns one page of a job's tasks, by index. The filter `after` is the last index of the page before."""
    return get(_tasks_path(job_id), filters)


def task_page_when_changed(job_id: int, index: str | None, wait_s: float) -> ApiCall[tuple[TaskListJson, str | None]]:
    """Long-polls a job's first page of tasks, and returns it with the `index` for the next call."""
    return _when_changed(_tasks_path(job_id), {}, index, wait_s)


def next_after(page: TaskListJson) -> int | None:
    """Returns the filter `after` for the page of tasks that follows this one; None if this one is the last."""
    return page["tasks"][-1]["index"] if page["more"] and page["tasks"] else None
