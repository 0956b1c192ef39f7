"""The routes that sum up the tasks of a job: failures, usage, files and reported values.

A function that ends in `_unless_refused` returns None where the other one raises Rejected. It is for details that a
caller can do without if the job is archived or belongs to another user.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.jobs import PAGE, task_path
from depalma.client.routes.plain import ask, get, get_unless_refused
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        FailuresJson,
        JobCurvesJson,
        JobDirectoriesJson,
        JobFilesJson,
        JobUsageJson,
        RankedTasksJson,
        SampleTablesJson,
        SweepJson,
        TaskArgumentJson,
        TaskFilesJson,
        TaskMapJson,
        TaskOutputsJson,
        TimelineJson,
    )

_RANKING_PATH = "/v1/ranking"
_PAGE_FILES = 10_000


def _path(job_id: int | str, report: str) -> str:
    return f"/v1/jobs/{segment(job_id)}/{report}"


def failures(job_id: int) -> ApiCall[FailuresJson]:
    """Returns the failed tasks in groups by their error. `pending` counts those that the master has yet to group."""
    return get(_path(job_id, "failures"))


def failures_unless_refused(job_id: int) -> ApiCall[FailuresJson | None]:
    """Returns the job's failed tasks in groups, or None if the master refuses."""
    return get_unless_refused(_path(job_id, "failures"))


def usage(job_id: int | str) -> ApiCall[JobUsageJson]:
    """Returns the time, memory and disk that the job's finished tasks have used, with its limits."""
    return get(_path(job_id, "usage"))


def usage_unless_refused(job_id: int) -> ApiCall[JobUsageJson | None]:
    """Returns what the job's tasks have used, or None if the master refuses."""
    return get_unless_refused(_path(job_id, "usage"))


def directories(job_id: int) -> ApiCall[JobDirectoriesJson]:
    """Returns where the job's tasks run, and which files and processes they have left behind."""
    return get(_path(job_id, "folders"))


def directories_unless_refused(job_id: int) -> ApiCall[JobDirectoriesJson | None]:
    """Returns where the job's tasks run, or None if the master refuses."""
    return get_unless_refused(_path(job_id, "folders"))


def check_reader(job_id: int) -> ApiCall[None]:
    """Raises the master's refusal if the caller may not read a job, whose views then show no files or checkpoints."""
    try:
        yield from directories(job_id)
    except Rejected as error:
        if error.code == "not_authorised":
            raise


def argument(task: str) -> ApiCall[TaskArgumentJson]:
    """Returns the argument of a task, shortened."""
    return get(f"{task_path(task)}/argument")


def argument_unless_refused(task: str) -> ApiCall[TaskArgumentJson | None]:
    """Returns a task's shortened argument, or None if the master refuses."""
    return get_unless_refused(f"{task_path(task)}/argument")


def task_map(job_id: int | str, cells: int, first: int | None, count: int | None) -> ApiCall[TaskMapJson]:
    """Divides `count` tasks from the index `first` on into `cells` ranges, and counts the states in each."""
    return get(_path(job_id, "map"), {"cells": cells, "first": first, "count": count})


def timeline(job_id: int | str, bins: int) -> ApiCall[TimelineJson]:
    """Returns how many tasks waited, ran and ended in each of `bins` periods."""
    return get(_path(job_id, "timeline"), {"bins": bins})


def samples(job_id: int | str, state: str | None, offset: int, limit: int) -> ApiCall[SampleTablesJson]:
    """Returns a page of the tables of a job's graph, which have its samples as rows and its steps as columns."""
    return get(_path(job_id, "samples"), {"state": state, "offset": offset, "limit": limit})


def task_files(task: str, checkpoint: int | None = None) -> ApiCall[TaskFilesJson]:
    """Returns the names and sizes of all stored files of a task, or of those in a version of its checkpoint."""
    found: TaskFilesJson = {"files": [], "links": {}, "more": True}
    while found["more"]:
        query = {"checkpoint": checkpoint, "offset": len(found["files"]) + len(found["links"]), "limit": _PAGE_FILES}
        page: TaskFilesJson = yield from get(f"{task_path(task)}/files", query)
        found["files"] += page["files"]
        found["links"] |= page["links"]
        found["more"] = page["more"]
    return found


def task_file(task: str, name: str, checkpoint: int | None = None, limit: int | None = None) -> ApiCall[bytes]:
    """Returns one of the files that `task_files` lists, or its first `limit` bytes."""
    return (yield from ask(f"{task_path(task)}/file", {"name": name, "checkpoint": checkpoint, "limit": limit})).body


def packed_outputs(job_id: int) -> ApiCall[list[TaskOutputsJson]]:
    """Returns every task of a job that has output files, with their packed size."""
    tasks: list[TaskOutputsJson] = []
    while True:
        after = tasks[-1]["index"] if tasks else None
        page: JobFilesJson = yield from get(_path(job_id, "files"), {"after": after, "limit": PAGE})
        tasks += page["tasks"]
        if not page["more"]:
            return tasks


def progress_page(job_id: int, sort: str | None, limit: int) -> ApiCall[SweepJson]:
    """Returns tasks of one job that have called `depalma.report`, with their last values."""
    return get(_path(job_id, "progress"), {"sort": sort, "limit": limit})


def curves(job_id: int, indices: tuple[int, ...], name: str = "") -> ApiCall[JobCurvesJson]:
    """Returns what tasks have reported and used over time. Without indices, the master chooses the tasks."""
    return get(_path(job_id, "curves"), {"tasks": ",".join(map(str, indices)) or None, "name": name or None})


def ranking_page(query: Mapping[str, object], *, extra_time_s: float) -> ApiCall[RankedTasksJson]:
    """Returns tasks of several jobs with their parameters and values. `extra_time_s` is added to the timeout."""
    return get(_RANKING_PATH, query, extra_time_s=extra_time_s)


def parameters_unless_refused(job_id: int, offset: int, limit: int) -> ApiCall[RankedTasksJson | None]:
    """Returns tasks of one job by index, with their parameters, whether or not they have reported values."""
    return get_unless_refused(_RANKING_PATH, {"jobs": job_id, "all": 1, "offset": offset, "limit": limit})
