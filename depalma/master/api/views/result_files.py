"""/v1/jobs/{job}/files, /v1/tasks/{task}/files and /file: what the cluster keeps of ended tasks, file by file.

These are the files of `result --output` without those that only a host has, which /left-files hands out. With
`checkpoint=N` they are those of `result --checkpoint-version N`, in whatever state the task is.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import posixpath
from collections.abc import Generator, Iterator
from functools import lru_cache
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from aiohttp import web
from msgspec.structs import replace

from depalma.common.blob_files.errors import BadBlob
from depalma.common.event_loop import in_slices
from depalma.common.files import archive, names, task_files
from depalma.errors import ArchiveError
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import MAX_INTEGER, query_integer
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.leftover_files import left_index
from depalma.master.api.routes.tasks import files_names, find_task
from depalma.master.api.views.caches import CACHES
from depalma.master.api.views.parameters import with_job
from depalma.master.leader.job_outputs import files_of
from depalma.master.state.jobs import Job
from depalma.master.state.queries.views import checkpoint_view
from depalma.master.state.task_states import QUEUED
from depalma.model import Payload
from depalma.model.api.job_views import JobFiles, ResultFile, TaskFiles, TaskOutputs
from depalma.model.data.checkpoints import OUTPUTS_DIRECTORY, lacking_version

PAGE_FILES, MAX_PAGE_FILES = 1_000, 10_000
#: To find a name, all files before it have to be unpacked. A page of a listing ends after so many bytes, or after as
#: many as lie before it, so that all pages together cost only a few times as much as the last one.
MAX_LISTED_BYTES = 1024**3
#: The escaped path, link target, size and contents of a file or link.
_Member = tuple[str, str, int, Iterator[bytes]]


class _Packed(NamedTuple):
    """The stored files of a task."""

    archive: bytes | Path
    directory: str = "."  #: where the task has written them
    outdated: frozenset[str] = frozenset()  #: the paths of which its host has a newer state
    is_whole_version: bool = False  #: the outputs that a checkpoint holds are among the files

    def files(self) -> Iterator[_Member]:
        """Yields each file or link. Errors: ArchiveError."""
        for name, link, size_bytes, chunks in archive.files_and_links_in(self.archive, task_files.LIMITS):
            path = posixpath.normpath(f"{self.directory}/{name}")
            if path not in self.outdated and (self.is_whole_version or not name.startswith(f"{OUTPUTS_DIRECTORY}/")):
                target = link and posixpath.normpath(f"{self.directory}/{link}")
                yield names.escaped(path), names.escaped(target), size_bytes, chunks


@with_job
async def of_job(api: Api, request: web.Request, job: Job) -> web.StreamResponse:
    """Lists the tasks of a job that have left files."""
    after, limit = (
        query_integer(request, "after", -1, least=-1),
        query_integer(request, "limit", 50, least=1, most=1000),
    )
    has_any = (job.done.has_outputs or job.spec.checkpoint) and job.id in api.state.jobs
    found = await in_slices(_with_outputs(job, after, limit + 1)) if has_any else []
    named = await files_names(api, job, [one.index for one in found[:limit]])
    tasks = [replace(one, files_name=named.get(one.index, "")) for one in found[:limit]]
    return api.reply(request, JobFiles(tasks, len(found) > limit))


def _with_outputs(job: Job, after: int, most: int) -> Generator[None, None, list[TaskOutputs]]:
    """Returns up to `most` tasks with an index above `after` that have stored files. Works in slices."""
    found: list[TaskOutputs] = []
    begun = len(job.states.rstrip(bytes([QUEUED]))) - job.done.bulk_count
    for index in range(max(job.first, after + 1), job.first + begun):
        if stored := files_of(job, index, everything=False).stored:
            found.append(TaskOutputs(f"{job.id}.{index}", index, stored[-1].archive.size_bytes))
            if len(found) == most:
                break
        yield
    return found


async def _packed(api: Api, request: web.Request) -> _Packed | None:
    """Fetches the archive of a task's stored files, or of the version that the query names; None if it has none.

    The result also names the files of which the task's host has a newer version, so that these can be left out.
    """
    job, index = find_task(api, request.match_info["task"])
    if number := query_integer(request, "checkpoint", 0, least=1):
        return _Packed(await _contents(api, _version(api, job, index, number), job, index), is_whole_version=True)
    files = files_of(job, index, everything=False)
    if not files.stored:
        return None
    stored = files.stored[-1]
    outdated: frozenset[str] = frozenset()
    for host, (left,) in files.left.items():
        with contextlib.suppress(Problem):  # The stored state is then the newest that anybody can get.
            newer = await left_index(api, host, left.attempt)
            paths = {os.fsdecode(unquote_to_bytes(file.path)) for file in newer}
            outdated = frozenset(path for path in paths if path.startswith(f"{stored.directory}/"))
    return _Packed(await _contents(api, stored.archive, job, index), stored.directory, outdated)


def _version(api: Api, job: Job, index: int, number: int) -> Payload:
    """Returns the archive of a version of a task's checkpoint. Errors: Problem no_checkpoint."""
    checkpoint = checkpoint_view(api.state, job, index)
    versions = checkpoint.versions if checkpoint else ()
    for version in versions:
        if version.version == number:
            return Payload(digest=version.digest, size_bytes=version.size_bytes)
    raise Problem("no_checkpoint", lacking_version(f"{job.id}.{index}", number, versions))


async def _contents(api: Api, packed: Payload, job: Job, index: int) -> bytes | Path:
    """Returns an archive of a task, or its file on this master. Errors: Problem too_large; those of `fetch`."""
    try:
        return packed.inline or await api.services.blobs.fetch(packed.digest)
    except BadBlob as error:
        if error.code != "too_large":
            raise
        advice = f"get them with `depalmactl result {job.id}.{index}` and --output DIR or --checkpoint-version N"
        raise Problem("too_large", f"the files are too large to be unpacked by a master; {advice}") from error


async def of_task(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists the files that a task has left, or with `checkpoint=N` those of that version of its checkpoint.

    A version has the task's outputs of its time below `.depalma-outputs`. A page of large files ends before `limit`.
    While `more` is true, add the number of files and links to `offset` for the next one.
    """
    offset = query_integer(request, "offset", 0)
    limit = query_integer(request, "limit", PAGE_FILES, least=1, most=MAX_PAGE_FILES)
    packed = await _packed(api, request)
    async with request.app[CACHES].unpacking:
        files = await asyncio.to_thread(_listing, packed, offset, limit) if packed else TaskFiles([], more=False)
    return api.reply(request, files)


@lru_cache(maxsize=16)
def _listing(packed: _Packed, offset: int, limit: int) -> TaskFiles:
    """Lists a page of a task's stored files and links. Blocks."""
    files: list[ResultFile] = []
    links: dict[str, str] = {}
    listed_bytes = 0
    try:
        members = packed.files()
        skipped_bytes = sum(size_bytes for _, _, size_bytes, _ in islice(members, offset))
        for name, target, size_bytes, _ in members:
            if len(files) + len(links) == limit:
                return TaskFiles(files, more=True, links=links)
            if target:
                links[name] = target
            else:
                files.append(ResultFile(name, size_bytes))
            listed_bytes += size_bytes
            if listed_bytes > max(MAX_LISTED_BYTES, skipped_bytes):
                return TaskFiles(files, more=True, links=links)
    except ArchiveError as error:
        raise _damaged(error) from error
    return TaskFiles(files, more=False, links=links)


async def file(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the bytes of one file, or its first `limit` bytes. `checkpoint=N` takes it from that version."""
    limit = query_integer(request, "limit", MAX_INTEGER, least=1)
    packed = await _packed(api, request)
    members = packed.files() if packed else iter(())  # The archive stays open for as long as this is referred to.
    async with request.app[CACHES].unpacking:
        size_bytes, chunks = await asyncio.to_thread(_find, members, request.query.get("name", ""))
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    # By the length a client knows a broken download from a whole one, also behind a proxy that speaks HTTP/1.0.
    response.content_length = left_bytes = min(limit, size_bytes)
    await response.prepare(request)
    try:
        while left_bytes > 0 and request.method == "GET" and (chunk := await asyncio.to_thread(next, chunks, b"")):
            await response.write(chunk[:left_bytes])
            left_bytes -= len(chunk)
    except ArchiveError as error:
        raise ConnectionResetError(_damaged(error).detail) from error  # It is too late for an error response.
    return response


def _find(members: Iterator[_Member], wanted: str) -> tuple[int, Iterator[bytes]]:
    """Returns the size and the contents of a file, which it begins to read. Errors: Problem not_found, result_gone."""
    try:
        for name, target, size_bytes, chunks in members:
            if name == wanted and not target:
                return size_bytes, chain([next(chunks, b"")], chunks)
    except ArchiveError as error:
        raise _damaged(error) from error
    raise Problem("not_found", f"name: there is no file {shown(wanted)}; …/files lists them")


def _damaged(error: ArchiveError) -> Problem:
    return Problem("result_gone", f"the files of the task cannot be read: {error}")


ROUTES = (
    Route("GET", "/v1/jobs/{job}/files", Permission.OUTPUT, of_job, Mode.READ, "List the tasks that have left files",
          query=READ_QUERY | {"after", "limit"}, returns=JobFiles),
    Route("GET", "/v1/tasks/{task}/files", Permission.OUTPUT, of_task, Mode.READ, "List the files that a task has left",
          query=READ_QUERY | {"checkpoint", "offset", "limit"}, returns=TaskFiles),
    Route("GET", "/v1/tasks/{task}/file", Permission.OUTPUT, file, Mode.READ, "Read one file that a task has left",
          query=READ_QUERY | {"checkpoint", "name", "limit"}),
)  # fmt: skip
