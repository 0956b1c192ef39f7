"""Calls to the cluster: jobs, payloads and plain requests. Each is an `ApiCall`, for threads and asyncio alike."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from msgspec import Struct

from depalma.client import deadlocks
from depalma.client.api_call import ApiCall
from depalma.client.display import Rows
from depalma.client.http.transport import BYTES, JSON, Request, refusal, segment, with_query
from depalma.client.login import login_name
from depalma.errors import Rejected
from depalma.model import FINAL_STATES, JobView, TaskView
from depalma.model.accounting import AccountingPage
from depalma.model.views import EventPage

if TYPE_CHECKING:
    pass

T = TypeVar("T")

#: Long waits are split into requests of this length, so that a master that froze is noticed.
SLICE_S = 2.0
PAGE = 1000
#: Most jobs or tasks that one request cancels.
CANCEL_AT_ONCE = 10_000
#: Code of a refusal: not all masters can do this yet.
OLD_MASTERS = "old_masters"


class OutputChunk(Struct, frozen=True):
    """Bytes of a task's output from an offset on."""

    data: bytes
    next_offset: int
    ended: bool
    attempt: int
    note: str = ""  #: which output is missing, and why


# ---------------------------------------------------------------- plain requests


def get(path: str, params: Mapping[str, object]) -> ApiCall[Any]:
    """Returns the decoded JSON."""
    values = dict(params)
    wait_s = _seconds(values.get("wait"))
    if wait_s:
        values["wait"] = f"{wait_s:g}s"
    answer = yield Request("GET", with_query(path, values), wait_s=wait_s)
    return answer.json()


def send(method: str, path: str, body: object, key: str = "", *, wait_s: float = 0.0) -> ApiCall[Any]:
    """Sends JSON (or nothing) and returns the decoded JSON."""
    data = b"" if body is None else msgspec.json.encode(body)
    answer = yield Request(method, path, data, JSON if data else "", wait_s=wait_s, key=key)
    return answer.json()


def typed(path: str, kind: type[T], params: Mapping[str, object] | None = None, wait_s: float = 0.0) -> ApiCall[T]:
    """Returns the answer to `GET path`, decoded as this type."""
    answer = yield Request("GET", with_query(path, params or {}), wait_s=wait_s)
    return msgspec.json.decode(answer.body, type=kind)


def listed(path: str, key: str, kind: type[T], params: Mapping[str, object] | None = None) -> ApiCall[list[T]]:
    """Returns the list that the answer to `GET path` has under `key`."""
    answer = yield from typed(path, dict[str, msgspec.Raw], params)
    return Rows(msgspec.json.decode(answer[key], type=list[kind]))  # type: ignore[valid-type]


def _seconds(wait: object) -> float:
    return float(str(wait).removesuffix("s")) if wait else 0.0


# ---------------------------------------------------------------- jobs


def cancel(jobs: list[int]) -> ApiCall[list[int]]:
    """Cancels jobs and returns those that were not over."""
    answer = yield from send("POST", "/v1/jobs/cancel", {"jobs": jobs, "by": login_name()})
    return [int(job) for job in answer["cancelled"]]


def cancel_tasks(tasks: Sequence[str]) -> ApiCall[list[str]]:
    """Cancels tasks, named like `42.7`, and returns those that were not over."""
    try:
        answer = yield from send("POST", "/v1/tasks/cancel", {"tasks": tasks, "by": login_name()})
    except Rejected as error:
        if error.code not in ("not_found", "method_not_allowed"):
            raise
        message = "a master is too old to cancel single tasks: upgrade the masters, or cancel the whole job"
        raise Rejected(message, code=OLD_MASTERS) from None
    return [str(task) for task in answer["cancelled"]]


def change(action: str, jobs: list[int], changes: Mapping[str, object] | None = None) -> ApiCall[list[int]]:
    """Holds, releases, retries or sets jobs and returns those that changed; `action` is the last part of the path."""
    given = {name: value for name, value in (changes or {}).items() if value is not None}
    answer = yield from send("POST", f"/v1/jobs/{action}", {"jobs": jobs, "by": login_name(), **given})
    return [int(job) for job in answer["changed"]]


def job(job_id: int | str) -> ApiCall[JobView]:
    """Returns one job."""
    return (yield from typed(f"/v1/jobs/{segment(job_id)}", JobView))


def job_as_known(job_id: int) -> ApiCall[JobView]:
    """Returns one job as the master knows it that is asked, also while there is no leader."""
    return (yield from typed(f"/v1/jobs/{job_id}", JobView, {"consistency": "stale"}))


def jobs(params: Mapping[str, object]) -> ApiCall[list[JobView]]:
    """Returns jobs, newest first; all, unless `limit` is given."""

    class _Page(Struct):
        jobs: list[JobView]
        next: int | None = None

    found: list[JobView] = Rows()
    limit = int(str(params.get("limit") or sys.maxsize))
    while True:
        size = min(PAGE, limit - len(found))
        page = yield from typed("/v1/jobs", _Page, {**params, "limit": size})
        found += page.jobs
        if page.next is None or len(found) >= limit:
            return found
        params = {**params, "before": page.next}


def wait_job(job_id: int, timeout_s: float | None) -> ApiCall[JobView]:
    """Returns the job when it is over. Errors: TimeoutError; in a task DepalmaError for a deadlock."""
    watch = deadlocks.DeadlockWatch()
    deadline = None if timeout_s is None else time.monotonic() + timeout_s
    while True:
        slice_s = SLICE_S if deadline is None else max(0.0, min(SLICE_S, deadline - time.monotonic()))
        params = {"wait": f"{slice_s:.3f}s", "until": "final"}
        view = yield from typed(f"/v1/jobs/{job_id}", JobView, params, slice_s)
        if view.state in FINAL_STATES:
            return view
        if deadline is not None and time.monotonic() >= deadline:
            raise TimeoutError(f"job {view.id} is {view.state} after {timeout_s:g} s")
        if errors := (yield from watch.look({job_id})):
            raise errors[job_id]


def tasks(job_id: int, state: str | None = None, limit: int | None = None) -> ApiCall[list[TaskView]]:
    """Returns the tasks of a job, by index."""

    class _Page(Struct):
        tasks: list[TaskView]
        more: bool = False

    found: list[TaskView] = Rows()
    after = -1
    while True:
        size = PAGE if limit is None else min(PAGE, limit - len(found))
        params = {"state": state, "after": after, "limit": size}
        page = yield from typed(f"/v1/jobs/{job_id}/tasks", _Page, params)
        found += page.tasks
        if not page.more or not page.tasks or (limit is not None and len(found) >= limit):
            return found
        after = page.tasks[-1].index


def output_chunk(
    task: str, stream: str, offset: int = 0, wait_s: float = 0.0, attempt: int | None = None, limit: int | None = None
) -> ApiCall[OutputChunk]:
    """Returns output of a task from `offset` on, waiting up to `wait_s` for some. Errors: Rejected(log_unavailable)."""
    wait = f"{wait_s:g}s" if wait_s else None
    params = {"stream": stream, "offset": offset, "attempt": attempt, "limit": limit, "wait": wait}
    answer = yield Request("GET", with_query(f"/v1/tasks/{segment(task)}/logs", params), accept=BYTES, wait_s=wait_s)
    return OutputChunk(
        data=answer.body,
        next_offset=int(answer.headers.get("depalma-next-offset", offset + len(answer.body))),
        ended=answer.headers.get("depalma-ended", "true") == "true",
        attempt=int(answer.headers.get("depalma-attempt") or 0),
        note=answer.headers.get("depalma-note", ""),
    )


# ---------------------------------------------------------------- cluster


def events_page(after: int | None, wait_s: float = 0.0, limit: int = PAGE) -> ApiCall[EventPage]:
    """Returns events after an index (None: from the oldest that is kept), waiting up to `wait_s` for the first.

    Errors: Rejected(events_gone) if events after that index are no longer kept.
    """
    params = {"after": after or 0, "limit": limit, "wait": f"{wait_s:g}s" if wait_s else None}
    answer = yield Request("GET", with_query("/v1/events", params), wait_s=wait_s, raw=True)
    if answer.status < 400:
        return msgspec.json.decode(answer.body, type=EventPage)
    problem = answer.problem()
    if after is None and problem.get("code") == "events_gone":
        return (yield from events_page(int(problem["oldest"]) - 1, wait_s, limit))
    raise refusal(answer)


def accounting_page(params: Mapping[str, object]) -> ApiCall[AccountingPage]:
    """Returns one page; its `next` is `before` of the following one."""
    return (yield from typed("/v1/accounting", AccountingPage, params))
