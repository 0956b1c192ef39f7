"""The routes that change submitted jobs and tasks. A request that names an unknown job changes nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.routes.plain import send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        BulkOutcomeJson,
        JobsCancelledJson,
        JobsChangedJson,
        JobsRemovedJson,
        TasksCancelledJson,
        TasksPrunedJson,
        TasksReachedJson,
    )

#: The leader answers within this time, also while files are still being stored.
_STORING_ANSWER_S = 10.0


def cancel(jobs: Sequence[int]) -> ApiCall[list[int]]:
    """Cancels jobs, and returns the ids of those that were not over."""
    answer: JobsCancelledJson = yield from send("POST", "/v1/jobs/cancel", {"jobs": jobs, "by": login_name()})
    return answer["cancelled"]


def cancel_tasks(tasks: Sequence[str]) -> ApiCall[list[str]]:
    """Cancels tasks, named like `42.7`, and returns those that were not over."""
    answer: TasksCancelledJson = yield from send("POST", "/v1/tasks/cancel", {"tasks": tasks, "by": login_name()})
    return answer["cancelled"]


def prune_tasks(tasks: Sequence[str]) -> ApiCall[list[str]]:
    """Prunes tasks, named like `42.7`, and returns those that were running."""
    answer: TasksPrunedJson = yield from send("POST", "/v1/tasks/prune", {"tasks": tasks, "by": login_name()})
    return answer["pruned"]


def change(action: str, jobs: Sequence[int], fields: Mapping[str, object] = {}) -> ApiCall[JobsChangedJson]:
    """Applies `hold`, `release`, `suspend`, `resume`, `retry` or `set` to jobs. Fields that are None are left out.

    Keeping jobs returns when the files that their tasks have left are stored. Errors: Rejected (files_not_stored).
    """
    body = {"jobs": jobs, "by": login_name(), **{name: value for name, value in fields.items() if value is not None}}
    changes = fields.get("changes")
    waits_s = _STORING_ANSWER_S if isinstance(changes, Mapping) and changes.get("keep") else 0.0
    answer: JobsChangedJson = yield from send("POST", f"/v1/jobs/{action}", body, extra_time_s=waits_s)
    while storing := answer.pop("storing", None):
        body = {"jobs": storing, "by": login_name(), "changes": {"keep": True}}
        later: JobsChangedJson = yield from send("POST", "/v1/jobs/set", body, extra_time_s=waits_s)
        answer["storing"] = later.get("storing", [])
    return answer


def change_found(action: str, search: Mapping[str, str], newest: int) -> ApiCall[BulkOutcomeJson]:
    """Applies an action to all jobs that a search finds, up to the id `newest`, so that later jobs are spared."""
    return send("POST", "/v1/jobs/bulk", {"action": action, "search": search, "newest": newest, "by": login_name()})


def remove(jobs: Sequence[int], unless_kept: Sequence[int], *, dry_run: bool = False) -> ApiCall[JobsRemovedJson]:
    """Frees what ended jobs have stored, but spares the kept ones of `unless_kept`. `dry_run` changes nothing."""
    body = {"jobs": jobs, "unless_kept": unless_kept, "by": login_name(), "dry_run": dry_run}
    return send("POST", "/v1/jobs/remove", body)


def signal(job_id: int, indices: Sequence[int], name: str) -> ApiCall[TasksReachedJson]:
    """Sends a signal to running tasks of a job. `name` has the form `TARGET:SIGNAL`."""
    return send("POST", f"/v1/jobs/{job_id}/signal", {"tasks": indices, "signal": name})


def requeue(job_id: int, indices: Sequence[int], by: str) -> ApiCall[TasksReachedJson]:
    """Stops running tasks of a job, and puts them back into the queue. `by` is the user who asks for that."""
    return send("POST", f"/v1/jobs/{job_id}/requeue", {"tasks": indices, "by": by})
