"""/v1/jobs/{id}/contents: the short results, outputs and files of many ended tasks in one answer.

A request for each task would take minutes for a large map. This route gives only what this master has whole, and
promises nothing: for all that it leaves out, the routes of single tasks ask hosts, wait, and explain what is missing.
"""

from __future__ import annotations

from contextlib import suppress

from aiohttp import web

from depalma.common.event_loop import Slices
from depalma.master.api.context import Api
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import integer, query_choice
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.jobs import find_job
from depalma.master.blobs.service import BadBlob, UnknownBlob
from depalma.master.state.completions import FinishedTask
from depalma.model.api.job_views import JobContents, TaskContents
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.output.tail import unpack
from depalma.model.task_states import OWN_ENDS
from depalma.upgrades.output_tails import cut_streams

#: An answer takes no further task once it has so many bytes.
_MOST_BYTES = 4 * 1024 * 1024
_ARCHIVE_BYTES = _MOST_BYTES // MAX_CONTENTS


async def contents(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns `of=result`, `output` or `files` of those tasks in `tasks=0,1,7` that have short ones."""
    job = find_job(api, request.match_info["job"])
    of = query_choice(request, "of", ("result", "output", "files"), "result")
    read = _output if of == "output" else _files
    texts = request.query["tasks"].split(",") if "tasks" in request.query else []
    if len(texts) > MAX_CONTENTS:
        raise bad_field("tasks", f"{len(texts)} indices", f"up to {MAX_CONTENTS}")
    indices = [integer(text, "tasks") for text in texts]
    ended = {index: done for index in indices if job.has(index) and (done := job.outcome(index))}
    found, room_bytes, slices = [], _MOST_BYTES, Slices()
    for index, done in ended.items() if of == "output" or not job.removed else ():
        if one := _result(index, done) if of == "result" else await read(api, index, done):
            found.append(one)
            if (room_bytes := room_bytes - sum(len(data or b"") for data in (one.result, one.stdout, one.stderr))) <= 0:
                break
        await slices.pause_if_due()
    return api.reply(request, JobContents(found))


def _result(index: int, done: FinishedTask) -> TaskContents | None:
    """Returns a task's result, unless that is a blob."""
    return TaskContents(index, done.attempt, done.result.inline) if done.result and not done.result.digest else None


async def _files(api: Api, index: int, done: FinishedTask) -> TaskContents | None:
    """Returns the archive of a task's outputs. It is so small that those of all tasks fit into one answer."""
    if done.outputs and done.outputs.size_bytes <= _ARCHIVE_BYTES and api.services.blobs.has(done.outputs.digest):
        with suppress(UnknownBlob, BadBlob, OSError):
            return TaskContents(index, done.attempt, files=await api.services.blobs.read(done.outputs.digest))
    return None


async def _output(api: Api, index: int, done: FinishedTask) -> TaskContents | None:
    """Returns those streams of a task whose tails are all of them."""
    blobs, found = api.services.blobs, done.tail
    if found is None:  # Only a task that has ended by itself is known to have printed nothing.
        has_reported = done.host and done.state in OWN_ENDS
        return TaskContents(index, done.attempt, stdout=b"", stderr=b"") if has_reported else None
    if not (found.inline or (found.digest and blobs.has(found.digest))):
        return None
    try:
        tail = unpack(found.inline or await blobs.item(found.digest, found.item))
    except UnknownBlob, BadBlob, ValueError, IndexError, OSError:
        return None

    def whole(stream: str) -> bytes | None:
        data, begin = tail.of(stream)
        return None if begin or stream in cut_streams(tail) else data  # Only the host can explain a gap.

    return TaskContents(index, done.attempt, stdout=whole("stdout"), stderr=whole("stderr"))


ROUTES = (
    Route("GET", "/v1/jobs/{job}/contents", Permission.OUTPUT, contents, Mode.READ,
          "Read the short results, outputs or files of many tasks", query=READ_QUERY | {"tasks", "of"},
          returns=JobContents),
)  # fmt: skip
