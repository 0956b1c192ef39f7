"""Calls about jobs, tasks and events that return structs. Each is an `ApiCall`, for threads and asyncio alike."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping

from msgspec import Struct

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.jobs import deadlocks
from depalma.client.output.console import say
from depalma.client.output.notebook_display import Rows
from depalma.client.routes import history as history_routes
from depalma.client.routes import job_control, job_output
from depalma.client.routes import jobs as job_routes
from depalma.client.routes.jobs import PAGE
from depalma.model import FINAL_STATES, JobView, TaskView
from depalma.model.api.accounting import AccountingPage
from depalma.model.api.views import EventPage

#: Long waits are split into requests of this length, so that a master that froze is noticed.
SLICE_S = 2.0
#: Most jobs or tasks that one request cancels.
CANCEL_AT_ONCE = 10_000


class OutputChunk(Struct, frozen=True):
    """Bytes of a task's output from an offset on."""

    data: bytes
    next_offset: int
    ended: bool
    attempt: int
    note: str = ""  #: which output is missing, and why


def change(action: str, jobs: list[int], changes: Mapping[str, object] = {}) -> ApiCall[list[int]]:
    """Holds, releases, suspends, resumes or retries jobs, and returns the ids of those that changed."""
    return (yield from job_control.change(action, jobs, changes))["changed"]


def job(job_id: int | str) -> ApiCall[JobView]:
    """Returns a job's view from the leader. Errors: Rejected (unknown_job)."""
    return decoded((yield from job_routes.job(job_id)), JobView)


def job_as_known(job_id: int) -> ApiCall[JobView]:
    """Returns a job from the state of whichever master answers. That works without a leader, but may be stale."""
    return decoded((yield from job_routes.job(job_id, stale=True)), JobView)


def jobs(params: Mapping[str, object]) -> ApiCall[list[JobView]]:
    """Returns the jobs that match the filters in `params`, newest first; all, unless `params` has a `limit`."""
    limit = int(str(params.get("limit") or sys.maxsize))
    return decoded_rows((yield from job_routes.job_list(params, limit))["jobs"], JobView)


def wait_job(job_id: int, timeout_s: float | None, *, tells_of_open: bool = False) -> ApiCall[JobView]:
    """Returns the job when it is over. Errors: TimeoutError; in a task DepalmaError for a deadlock.

    With `tells_of_open`, it says once on stderr if the job only waits to be closed.
    """
    watch = deadlocks.DeadlockWatch()
    deadline = None if timeout_s is None else time.monotonic() + timeout_s
    while True:
        slice_s = SLICE_S if deadline is None else max(0.0, min(SLICE_S, deadline - time.monotonic()))
        view = decoded((yield from job_routes.job_when_over(job_id, slice_s)), JobView)
        if view.state in FINAL_STATES:
            return view
        is_idle = view.open and not (view.tasks.queued or view.tasks.running)
        why = f"its tasks have ended, but it is open to more until client.job({job_id}).close()" if is_idle else ""
        if deadline is not None and time.monotonic() >= deadline:
            raise TimeoutError(f"job {view.id} is {view.state} after {timeout_s:g} s" + (why and f": {why}"))
        if why and tells_of_open:
            say(f"waiting for job {job_id}: {why}")
            tells_of_open = False
        if errors := (yield from watch.look({job_id})):
            raise errors[job_id]


def tasks(job_id: int, state: str | None = None, limit: int | None = None) -> ApiCall[list[TaskView]]:
    """Returns the tasks of a job, by index."""
    found: list[TaskView] = Rows()
    after: int | None = -1
    while True:
        size = PAGE if limit is None else min(PAGE, limit - len(found))
        page = yield from job_routes.task_page(job_id, {"state": state, "after": after, "limit": size})
        found += decoded(page["tasks"], list[TaskView])
        after = job_routes.next_after(page)
        if after is None or (limit is not None and len(found) >= limit):
            return found


def output_chunk(
    task: str, stream: str, offset: int = 0, wait_s: float = 0.0, attempt: int | None = None, limit: int | None = None
) -> ApiCall[OutputChunk]:
    """Returns output of a task from `offset` on, waiting up to `wait_s` for some. Errors: Rejected(log_unavailable)."""
    answer = yield from job_output.logs(task, stream, attempt=attempt, offset=offset, limit=limit, wait_s=wait_s)
    return OutputChunk(
        data=answer.body,
        next_offset=int(answer.headers.get("depalma-next-offset", offset + len(answer.body))),
        ended=answer.headers.get("depalma-ended", "true") == "true",
        attempt=int(answer.headers.get("depalma-attempt") or 0),
        note=answer.headers.get("depalma-note", ""),
    )


def events_page(after: int | None, wait_s: float = 0.0, limit: int = PAGE) -> ApiCall[EventPage]:
    """Returns events after an index (None: from the oldest that is kept), waiting up to `wait_s` for the first.

    Errors: Rejected(events_gone) if events after that index are no longer kept.
    """
    return decoded((yield from history_routes.event_page(after, limit, wait_s=wait_s)), EventPage)


def accounting_page(params: Mapping[str, object]) -> ApiCall[AccountingPage]:
    """Returns one page of what jobs have used. Its `next` is the filter `before` of the following page."""
    return decoded((yield from history_routes.accounting_page(params)), AccountingPage)
