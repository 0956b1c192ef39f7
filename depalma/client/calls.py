"""Calls to the cluster: jobs, payloads and plain requests. Each is an `ApiCall`, for threads and asyncio alike."""

from __future__ import annotations

import hashlib
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from msgspec import Struct

from depalma.client import api_call, deadlocks
from depalma.client.api_call import ApiCall
from depalma.client.display import Rows, log_warnings
from depalma.client.freed_blobs import send_with_blobs
from depalma.client.http.transport import BYTES, JSON, MSGPACK, Request, Response, refusal, segment, with_query
from depalma.client.login import login_name
from depalma.client.named_jobs import spare_sources, with_ids
from depalma.client.sources import SentTogether, futures_in, source_groups
from depalma.client.specs import PreparedJob
from depalma.client.uploads import Confirmed, Uploaded, upload_attachments
from depalma.errors import Rejected
from depalma.model import FINAL_STATES, JobSpec, JobView, Payload, TaskView
from depalma.model.accounting import AccountingPage
from depalma.model.views import EventPage
from depalma.model.wire import SESSION_HEADER, ResultsRequest

if TYPE_CHECKING:
    from depalma.client.http.connections import ConnectionPool

T = TypeVar("T")

#: Long waits are split into requests of this length, so that a master that froze is noticed.
SLICE_S = 2.0
PAGE = 1000
#: Most jobs or tasks that one request cancels.
CANCEL_AT_ONCE = 10_000
#: Code of a refusal: not all masters can do this yet.
OLD_MASTERS = "old_masters"
#: Payloads up to this size are part of the request (the master itself stores them as blobs if they are large);
#: larger ones are uploaded first.
SENT_INLINE_BYTES = 1024 * 1024


class Submitted(Struct, frozen=True):
    """A submitted job, and the master that took it."""

    id: int
    master: str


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


def upload(data: bytes) -> ApiCall[str]:
    """Returns the SHA-256 of the data once it is stored on a majority of masters, where any release can read it."""
    digest = hashlib.sha256(data).hexdigest()
    yield Request("PUT", f"/v1/blobs/{digest}", data, BYTES)
    return digest


def store(data: bytes) -> ApiCall[Payload]:
    """Returns the payload for the bytes, uploaded first if they are too many for a request."""
    if len(data) <= SENT_INLINE_BYTES:
        return Payload(inline=data, size_bytes=len(data))
    from depalma.client import blobs  # loads the hash library

    return (yield from blobs.upload(data, for_masters=True))


def submit(
    prepared: PreparedJob, session: str = "", confirmed: Confirmed | None = None, together: SentTogether | None = None
) -> ApiCall[Submitted]:
    """Creates a job; its results go to the stream of `session`, if the same master serves that."""
    answer = yield from post_jobs("/v1/jobs", [prepared], lambda specs: specs[0], session, confirmed, together)
    created = answer.json()
    log_warnings(created)
    submitted = Submitted(int(created["id"]), answer.master)
    deadlocks.note(submitted.id, prepared.spec)
    return submitted


def submit_graph(prepared_jobs: Sequence[PreparedJob]) -> ApiCall[list[int]]:
    """Creates jobs that wait for each other, all or none; returns their ids in order."""
    return [job.id for job in (yield from submit_many(prepared_jobs))]


def submit_many(
    prepared_jobs: Sequence[PreparedJob], session: str = "", together: SentTogether | None = None
) -> ApiCall[list[Submitted]]:
    """Creates jobs, all or none. They name their master only if it has added them to the stream of `session`."""
    answer = yield from post_jobs("/v1/graphs", prepared_jobs, lambda specs: {"jobs": specs}, session, None, together)
    log_warnings(answer.json())
    master = answer.master if "depalma-streamed" in answer.headers else ""
    return [Submitted(int(job), master) for job in answer.json()["ids"]]


def post_jobs(
    path: str,
    prepared_jobs: Sequence[PreparedJob],
    body_of: Callable[[list[JobSpec]], object],
    session: str = "",
    confirmed: Confirmed | None = None,
    together: SentTogether | None = None,
) -> ApiCall[Response]:
    """Uploads what the jobs need, again if the cluster has freed some of it, and posts a body with their specs."""
    headers = ((SESSION_HEADER, session),) if session else ()

    def upload_all(is_repeat: bool) -> ApiCall[Request]:
        yield from spare_sources(one for prepared in prepared_jobs for one in prepared.spec.after)
        jobs = (yield from _with_projects_sent_again(prepared_jobs)) if is_repeat else prepared_jobs
        pickles = (one for prepared in jobs for one in prepared.pickles)
        uploaded = yield from upload_attachments(pickles, None if is_repeat else confirmed)
        specs = []
        for prepared in jobs:
            specs.append((yield from stored(prepared, uploaded, together)))
        return Request("POST", path, msgspec.msgpack.encode(body_of(specs)), MSGPACK, headers=headers)

    return send_with_blobs(upload_all)


def _with_projects_sent_again(prepared_jobs: Sequence[PreparedJob]) -> ApiCall[list[PreparedJob]]:
    jobs = list(prepared_jobs)
    projects = {place: job.attached for place, job in enumerate(jobs) if job.attached is not None}

    def send_again(connections: ConnectionPool) -> None:
        for project in projects.values():
            project.forget_uploads()
        for place, project in projects.items():
            new = project.store(lambda call: api_call.run(call, connections.call)).spec
            old = jobs[place].spec
            # A call must not run with files that were edited after it was made. The open job of an executor is exempt:
            # the executor's snapshot may be days old, and all further calls would fail.
            if old.project and new.project and old.project.source != new.project.source and not old.open:
                continue
            spec = msgspec.structs.replace(old, project=new.project, image=new.image, data=new.data)
            jobs[place] = msgspec.structs.replace(jobs[place], spec=spec)

    if projects:  # This reads files and may run uv. As a carried request it does not block an event loop.
        yield Request("PUT", "/v1/blobs", carry=send_again)
    return jobs


def stored(
    prepared: PreparedJob, uploaded: Uploaded | None = None, together: SentTogether | None = None
) -> ApiCall[JobSpec]:
    """Returns the spec as it is sent, after what is too large for it was uploaded."""
    if uploaded is None:
        uploaded = yield from upload_attachments(prepared.pickles)
    payloads: dict[str, Any] = {}
    if prepared.spec.after:
        payloads["after"] = yield from with_ids(prepared.spec.after)
    if prepared.spec.open and futures_in([prepared.function]):
        raise ValueError("the function of an open job refers to a future: pass that with each item instead")
    if prepared.arguments:
        payloads["sources"] = source_groups(prepared.function, prepared.arguments, together or {})
        payloads["arguments"] = yield from store(uploaded.arguments(prepared.arguments))
    if prepared.function:
        payloads["function_pickle"] = yield from store(uploaded.function(prepared.function))
    if prepared.stdin:
        payloads["stdin"] = yield from store(prepared.stdin)
    if prepared.inputs:
        from depalma.client.task_archives import upload_inputs  # loads tarfile

        payloads["inputs"] = yield from upload_inputs(prepared.inputs)
    return msgspec.structs.replace(prepared.spec, **payloads)


def add_tasks(
    job: int, arguments: list[bytes], confirmed: Confirmed | None = None, together: SentTogether | None = None
) -> ApiCall[int]:
    """Adds tasks to an open job and returns the index of the first."""

    def upload_all(is_repeat: bool) -> ApiCall[Request]:
        uploaded = yield from upload_attachments(arguments, None if is_repeat else confirmed)
        payload = yield from store(uploaded.arguments(arguments))
        added: dict[str, object] = {"arguments": payload, "count": len(arguments)}
        sources = source_groups(b"", arguments, together or {})
        if sources:  # older masters refuse the field
            added["sources"] = sources
        return Request("POST", f"/v1/jobs/{job}/tasks", msgspec.msgpack.encode(added), MSGPACK)

    answer = yield from send_with_blobs(upload_all)
    return int(answer.json()["first"])


def close_job(job: int) -> ApiCall[None]:
    """Closes an open job to further tasks."""
    yield from send("POST", f"/v1/jobs/{job}/close", None)


def end_workers(job: int, hosts: list[str], wait_s: float) -> ApiCall[list[str]]:
    """Waits until the job's own workers have exited, and returns the problems with that."""
    answer = yield from send("POST", f"/v1/jobs/{job}/end-workers", {"hosts": hosts}, wait_s=wait_s)
    return [str(line) for line in answer["lines"]]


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


def blob(payload: Payload) -> ApiCall[bytes | bytearray | memoryview]:
    """Returns the bytes of a payload. Those of a blob are writable, so that arrays can keep them as their memory.

    Errors: Rejected (unknown_blob); DepalmaError if they are not what the digest says.
    """
    if not payload.digest:
        return payload.inline
    from depalma.client import blobs  # loads the hash library

    return (yield from blobs.download_whole(payload))


def results_request(session: str, cursors: Mapping[int, int], follow: bool = True) -> Request:
    """Returns the request that opens a stream of results."""
    body = ResultsRequest(session=session, cursors={str(job): cursor for job, cursor in cursors.items()}, follow=follow)
    return Request("POST", "/v1/results", msgspec.msgpack.encode(body), MSGPACK, accept=BYTES, stream=True)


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
