"""/v1/jobs/{job}/folders, /v1/tasks/{task}/left-files and live-files: where tasks run, and their files on hosts."""

from __future__ import annotations

from urllib.parse import quote, unquote_to_bytes

import msgspec
from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import Slices, in_slices
from depalma.master.api.context import Api
from depalma.master.api.permissions import refusal
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import integer, query_choice, query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.jobs import find_job, whole_view
from depalma.master.api.routes.logs import ASK_S, MAX_LOG_BYTES
from depalma.master.api.routes.tasks import find_task, no_logs
from depalma.master.api.schemas import JobEndings
from depalma.master.state.queries.views import task_view
from depalma.master.state.queries.working_directories import directories_of
from depalma.model import AttemptRef
from depalma.model.data.working_directory import (
    FILES_REMOVED,
    LEFT_BYTES,
    LEFT_INDEX,
    LIVE_FILE,
    LIVE_INDEX,
    JobDirectories,
    LeftoverFile,
)
from depalma.model.jobs import script_of
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.protocols.agents import Output


async def folders(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows where the tasks of a job run, and what they have left."""
    job = find_job(api, request.match_info["job"])
    directories = await in_slices(directories_of(job))
    if api.caller.is_owner(job.spec.user, job.submitted_by):
        inputs, tree = job.spec.inputs, job.spec.each_file.tree if job.spec.each_file else None
        script = script_of(job.spec)
        directories = replace(
            directories,
            inputs_digest=inputs.digest if inputs else "",
            own_files_digest=tree.digest if tree else "",
            script_digest=script.text.digest if script else "",
        )
    return api.reply(request, directories)


async def endings(api: Api, request: web.Request) -> web.StreamResponse:
    """Shows the jobs of `jobs=4,5,9` as a wait does, with their folders. Stops at one that is not live and ended."""
    ids = [integer(text, "jobs", least=1) for text in request.query.get("jobs", "").split(",")]
    if len(ids) > MAX_CONTENTS:
        raise bad_field("jobs", f"{len(ids)} ids", f"up to {MAX_CONTENTS}")
    found, slices = JobEndings([], []), Slices()
    for job in map(api.state.jobs.get, ids):
        if job is None or not job.is_final:
            break
        found.jobs.append(await whole_view(api, request, job, is_awaited=True))
        may_read = api.caller.role in Permission.OUTPUT.roles and api.caller.may_read(job)
        found.folders.append(await in_slices(directories_of(job)) if may_read else None)
        await slices.pause_if_due()
    return api.reply(request, found)


async def read(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a piece of the list of the files that an ended attempt has left on its host, or of their bytes.

    `part=index` is a JSON list of files with `path` and `link` (both percent-encoded), `size_bytes`, `executable`,
    `mode`, `modified_ns`, `same_file` (the path of an earlier hard link), `is_directory` and `problem`; empty values
    are left out. `part=bytes` has their bytes, one file after the other. Ask with `offset` until the answer has
    `Depalma-Ended: true`.
    """
    job, index = find_task(api, request.match_info["task"])
    task = task_view(api.state, job, index)
    stream = LEFT_INDEX if query_choice(request, "part", ("index", "bytes"), "index") == "index" else LEFT_BYTES
    number, offset = query_integer(request, "attempt", task.attempt), query_integer(request, "offset", 0)
    host = next((one.host for one in task.attempts if one.number == number and one.finished_at is not None), "")
    if not host:
        raise Problem("log_unavailable", f"task {task.id} has no attempt {number} that has ended on a host")
    return _piece(await _ask_host(api, host, (job.id, index, number), stream, offset), offset)


async def read_live(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the list of the files that a running attempt has written, or with `path` a piece of one file.

    The list and the pieces are those of `left-files`. The headers `Depalma-Size` and `Depalma-Modified-Ns` show whether
    the file has changed between two pieces.
    """
    job, index = find_task(api, request.match_info["task"])
    task = task_view(api.state, job, index)
    number, offset = query_integer(request, "attempt", task.attempt), query_integer(request, "offset", 0)
    if number != task.attempt or task.state not in ("running", "suspended"):
        raise Problem("log_unavailable", f"attempt {number} of task {task.id} is not running; ask for what it has left")
    path = quote(request.query.get("path", ""), safe="/%", errors="surrogateescape")
    ref = job.id, index, number
    # The directory also holds the task's inputs, which the job's `readers` do not get.
    if path and not (api.caller.reads_all or api.caller.owns(job)):
        written = _files_in((await _ask_host(api, task.host, ref, LIVE_INDEX, 0)).data, task.host)
        if unquote_to_bytes(path) not in (unquote_to_bytes(file.path) for file in written):
            raise refusal(f"job {job.id} is not yours, so you may read only the files that its task has written")
    answer = await _ask_host(api, task.host, ref, LIVE_FILE + path if path else LIVE_INDEX, offset)
    response = _piece(answer, offset)
    if path:
        response.headers.update(
            {"Depalma-Size": str(answer.size_bytes), "Depalma-Modified-Ns": str(answer.modified_ns)}
        )
    return response


async def left_index(api: Api, host: str, ref: AttemptRef) -> list[LeftoverFile]:
    """Returns the list of the files that an attempt has left. Errors: Problem log_unavailable."""
    listing = b""
    while True:
        answer = await _ask_host(api, host, ref, LEFT_INDEX, len(listing))
        listing += answer.data
        if not answer.data or len(listing) >= answer.size_bytes:
            break
    return _files_in(listing, host)


def _files_in(listing: bytes, host: str) -> list[LeftoverFile]:
    """Decodes the list of files that a host has sent. Errors: Problem log_unavailable."""
    try:
        return msgspec.json.decode(listing, type=list[LeftoverFile])
    except msgspec.MsgspecError as error:
        raise Problem("log_unavailable", f"host {host} has sent a damaged list of files") from error


async def _ask_host(api: Api, host: str, ref: AttemptRef, stream: str, offset: int) -> Output:
    """Reads a piece of an attempt's files, or of their list, from its host. Errors: Problem log_unavailable."""
    known = api.state.hosts.get(host)
    ask, patient = api.services.sessions.queries.output, known is not None and known.state not in ("lost", "down")
    answer = await ask(host, ref, stream, offset, MAX_LOG_BYTES, ASK_S, patient=patient)
    if answer is None or answer.error:
        why = answer.error if answer is not None else "it does not answer; ask again when it is back"
        cause = answer.cause if answer is not None else ""
        if known is None:
            why, cause = "none are kept (any more), since it has left the cluster", FILES_REMOVED
        raise Problem("log_unavailable", f"the files of task {ref[0]}.{ref[1]} on host {host}: {why}", cause=cause)
    return answer


def _piece(answer: Output, offset: int) -> web.Response:
    """Returns a response with the bytes that a host has read from `offset` on. A header says if they are the last."""
    ended = "true" if offset + len(answer.data) >= answer.size_bytes else "false"
    return web.Response(body=answer.data, headers={"Content-Type": "application/octet-stream", "Depalma-Ended": ended})


ROUTES = (
    Route("GET", "/v1/jobs/{job}/folders", Permission.OUTPUT, folders, Mode.READ,
          "Show where tasks ran and what they left", query=READ_QUERY, returns=JobDirectories),
    Route("GET", "/v1/job-endings", Permission.VIEW, endings, Mode.READ, "Show how up to 250 jobs have ended",
          query=READ_QUERY | {"jobs"}, returns=JobEndings),
    Route("GET", "/v1/tasks/{task}/left-files", Permission.OUTPUT, or_archived(read, no_logs), Mode.READ,
          "Read the files left in a scratch directory", query=READ_QUERY | {"part", "attempt", "offset"}),
    Route("GET", "/v1/tasks/{task}/live-files", Permission.OUTPUT, or_archived(read_live, no_logs), Mode.READ,
          "Read the files of a running task", query=READ_QUERY | {"path", "attempt", "offset"}),
)  # fmt: skip
