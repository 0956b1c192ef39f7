"""/v1/jobs/{id}/tasks and /v1/tasks/{id}: tasks and their results (their output: logs.py)."""

from __future__ import annotations

import contextlib
import heapq
from itertools import islice
from typing import cast

from aiohttp import web
from msgspec.structs import replace

from depalma.master.api.best_tasks import best_index, order_of
from depalma.master.api.blob_download import send_file
from depalma.master.api.context import Api
from depalma.master.api.permissions import check_job
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import integer, query_choice, query_integer, query_wait_s
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import ForgottenJob, find_archived, or_archived, output_gone, result_gone
from depalma.master.api.routes.job_listing import MAX_PAGE
from depalma.master.api.routes.jobs import find_job
from depalma.master.api.schemas import TaskList
from depalma.master.api.views.parameters import states_in
from depalma.master.blobs.service import UnknownBlob
from depalma.master.leader.job_outputs import Names, names_of
from depalma.master.leader.task_failures import with_failures
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import task_view, task_views
from depalma.master.state.steps import listed
from depalma.model import TaskState, TaskView
from depalma.model.submission.best_tasks import split_best


def find_task(api: Api, text: str) -> tuple[Job, int]:
    """Returns job and index of `42.7`. Errors: Problem unknown_job, unknown_task, bad_field; ForgottenJob."""
    job_text, dot, _ = text.rpartition(".")
    if not dot:
        raise Problem("bad_field", f"task: {shown(text)} given; allowed: JOB.INDEX, like 42.7")
    job = find_job(api, job_text)
    return job, task_index(job, text)


async def with_best_found(api: Api, text: str) -> str:
    """Returns `42.7` for a text like `42.best:loss`, and any other text unchanged. Errors: Problem."""
    name, order = split_best(text)
    if order is None:
        return text
    try:
        job = find_job(api, name)
    except ForgottenJob as forgotten:
        job = await find_archived(api, forgotten.job)
    check_job(api.caller, Permission.OUTPUT, job)
    return f"{job.id}.{await best_index(job, order_of(job.spec, order, name))}"


def task_index(job: Job, text: str) -> int:
    """Returns the task index in a text like `42.7`, if the job has that task."""
    index = integer(text.rpartition(".")[2], "task")
    if not job.has(index):
        raise Problem("unknown_task", job.no_such_task(index))
    return index


async def of_job(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the tasks of a job by index, those `after` an index, or those in a `state` (several with commas)."""
    return await of_archived(api, request, find_job(api, request.match_info["job"]))


async def of_archived(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Lists tasks of a live or archived job, by index."""
    after = query_integer(request, "after", -1, least=-1)
    limit = query_integer(request, "limit", 1000, least=1, most=MAX_PAGE)
    by_state = [
        task_views(api.state, job, state, after, limit + 1, api.caller.quotes(job)) for state in _wanted_states(request)
    ]
    views = islice(heapq.merge(*by_state, key=lambda view: view.index), limit + 1)
    found = await api.services.compute(listed(_with_outage(api, job, view) for view in views))
    version = api.state.version
    tasks = await with_failures(api.state, api.services.blobs, found[:limit])
    if names := await files_names(api, job, [view.index for view in tasks]):
        tasks = [replace(view, files_name=names[view.index]) for view in tasks]
    return api.reply(request, TaskList(await api.rows(request, tasks), len(found) > limit), version=version)


async def files_names(api: Api, job: Job, tasks: list[int]) -> Names:
    """Returns the directories that tasks have by their arguments. A job in the archive has no files any more."""
    with contextlib.suppress(UnknownBlob):  # A job whose arguments are lost can still be listed.
        return await names_of(api.services.blobs, job, tasks) if job.id in api.state.jobs else {}
    return {}


def _wanted_states(request: web.Request) -> set[TaskState | None]:
    """Returns the states that `state` lists with commas. None stands for any state."""
    return cast(set[TaskState | None], set(states_in(request))) or {None}


def _with_outage(api: Api, job: Job, view: TaskView) -> TaskView:
    """Adds to the view of a task whose host has gone silent the details of that outage, which only the leader has."""
    attempt = job.running.get(view.index)
    outage = api.services.sessions.outage_of(job, view.index, attempt) if attempt is not None else None
    return view if outage is None else replace(view, outage=outage)


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows a task with its attempts. With `until=final`, waits for its end first, for up to `wait`.

    In this path and those below it, `42.best:loss` is the succeeded task with the lowest loss so far.
    """
    job, index = find_task(api, request.match_info["task"])
    if query_choice(request, "until", ("final",)):

        def ready() -> bool:
            job_now = api.state.jobs.get(job.id)
            return job_now is None or job_now.outcome(index) is not None

        await api.wait_until(ready, (("job", job.id),), query_wait_s(request))
        job, index = find_task(api, f"{job.id}.{index}")
    version = api.state.version
    (view,) = await with_failures(
        api.state,
        api.services.blobs,
        [_with_outage(api, job, task_view(api.state, job, index, api.caller.quotes(job)))],
    )
    return api.reply(request, view, version=version)


async def show_archived(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Shows a task of a forgotten job."""
    return api.reply(
        request, task_view(api.state, job, task_index(job, request.match_info["task"]), api.caller.quotes(job))
    )


async def result(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the bytes of a task's result.

    The result of a function is a pickle, so load it only if you trust the code that ran. The header `Depalma-State` has
    the task's state.
    """
    job, index = find_task(api, request.match_info["task"])
    done = job.outcome(index)
    if done is None:
        raise Problem("not_finished", f"task {job.id}.{index} is {job.state_of(index)}; it has no result yet")
    if job.removed:
        raise Problem("result_gone", f"the result of task {job.id}.{index} was removed with its job")
    payload = done.result
    if payload is None:
        raise Problem("no_result", f"task {job.id}.{index} {done.state} without a result value")
    headers = {"Depalma-State": done.state, "Depalma-Index": str(api.state.version)}
    if payload.digest:
        headers |= {"Depalma-Digest": payload.digest, "Depalma-Size": str(payload.size_bytes)}
        return await send_file(api, payload.digest, headers)
    headers["Content-Type"] = "application/octet-stream"
    return web.Response(body=payload.inline, headers=headers)


async def no_result(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Reports that the result was deleted with its job."""
    raise result_gone(api, f"task {job.id}.{task_index(job, request.match_info['task'])}", job)


async def no_logs(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Reports that the output was deleted with its job."""
    raise output_gone(api, f"task {job.id}.{task_index(job, request.match_info['task'])}", job)


_LIST_QUERY = READ_QUERY | {"state", "after", "limit"}

ROUTES = (
    Route("GET", "/v1/jobs/{job}/tasks", Permission.VIEW, or_archived(of_job, of_archived), Mode.READ,
          "List tasks of a job, by index", query=_LIST_QUERY, returns=TaskList),
    Route("GET", "/v1/tasks/{task}", Permission.VIEW, or_archived(show, show_archived), Mode.READ,
          "Show a task, or wait for its end", query=READ_QUERY | {"until"}, returns=TaskView),
    Route("GET", "/v1/tasks/{task}/result", Permission.OUTPUT, or_archived(result, no_result), Mode.READ,
          "Read the result bytes of a task", query=READ_QUERY, other_statuses=(206, 304)),
)  # fmt: skip
