"""/v1/jobs/{job}/code: the code that a job ran, as one archive."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from operator import methodcaller
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from depalma.common.blob_files.errors import BadBlob, UnknownBlob
from depalma.common.files.code_archive import CodeArchive
from depalma.common.http_server import abort
from depalma.errors import ArchiveError
from depalma.master.api.context import Api
from depalma.master.api.permissions import refusal
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import query_flag
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.jobs import find_job
from depalma.master.blobs.service import BlobService
from depalma.master.state.jobs import Job
from depalma.model.data.manifests import Chunk, Manifest

log = logging.getLogger(__name__)
#: The packing thread waits at most this long for a read, so that it cannot keep a stopped master from exiting.
_READ_S = 60.0
#: Chunks are read in blocks, since each read passes through the event loop and perhaps another machine.
_BLOCK_BYTES = 2 << 20
_KEPT_BLOCKS = 4


async def code(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a job's project snapshot, script and lock file as a .tar.gz. With `no_script=1`, no script is added."""
    job = find_job(api, request.match_info["job"])
    spec = replace(job.spec, script=False) if query_flag(request, "no_script") else job.spec
    _check_has_code(api, job)
    store, is_owner = _BlockingStore(api.services.blobs), api.caller.owns(job)
    open_archive = partial(CodeArchive, job.id, spec, store, with_script=is_owner, made_at=job.submitted_at)
    # The packing blocks on reads that run in the default executor. In a thread of that executor it could deadlock.
    thread = ThreadPoolExecutor(1, thread_name_prefix="code")
    try:
        archive = await asyncio.wrap_future(thread.submit(open_archive))
        return await _send(request, f"code-{job.id}.tar.gz", archive, thread)
    except ArchiveError as error:
        raise Problem("no_result", f"the code of job {job.id} is damaged: {error}") from None
    finally:
        thread.shutdown(wait=False)


def _check_has_code(api: Api, job: Job) -> None:
    """Refuses a job with neither a snapshot nor a lock, unless it has a script and the caller owns the job."""
    if job.removed:
        raise Problem("output_gone", f"the code of job {job.id} was removed with its files")
    if job.spec.project is not None and (job.spec.project.source or job.spec.project.environment):
        return
    if not job.spec.script:
        why = "it was sent with neither a snapshot (--project) nor a script"
        raise Problem("no_result", f"job {job.id} has no code to fetch: {why}")
    if not api.caller.owns(job):  # Only the job's user sees the text of its script.
        raise refusal(f"job {job.id} is not yours, so you may not read its script")


async def _send(
    request: web.Request, name: str, archive: CodeArchive, thread: ThreadPoolExecutor
) -> web.StreamResponse:
    """Streams an archive of code as a download, while `thread` packs it piece by piece."""
    headers = {"Content-Type": "application/octet-stream", "Content-Disposition": f'attachment; filename="{name}"'}
    response, pieces = web.StreamResponse(headers=headers), archive.pieces()

    async def next_piece() -> bytes:
        return await asyncio.wrap_future(thread.submit(lambda: next(pieces, b"")))

    # The first piece is packed before the response begins, so that an early error still gets an error response.
    piece = await next_piece()
    try:
        await response.prepare(request)
        while piece:
            await response.write(piece)
            piece = await next_piece()
    except (ArchiveError, UnknownBlob, BadBlob, OSError) as error:
        log.info("%s was not sent to its end: %s", name, error)
        abort(request.transport)  # It is too late for an error response.
    return response


async def _gone(_api: Api, _request: web.Request, job: Job) -> web.StreamResponse:
    """Answers a request for the code of an archived job, which is not kept."""
    raise Problem("output_gone", f"the code of job {job.id} is no longer kept: the job is in the archive only")


class _BlockingStore:
    """A blocking interface to the blobs, for the thread that packs an archive. The reads run on the event loop."""

    def __init__(self, blobs: BlobService) -> None:
        self._blobs = blobs
        self._blocks: dict[tuple[str, int], bytes] = {}  #: by digest and offset; the last used comes last
        self._loop = asyncio.get_running_loop()

    def manifest(self, digest: str) -> Manifest:
        """Returns the list of a blob's chunks, and blocks until the event loop has read it."""
        manifest: Manifest = self._wait(self._blobs.read_chunked(digest, methodcaller("manifest", digest)))
        return manifest

    def chunk(self, manifest: Manifest, chunk: Chunk) -> bytes:
        """Returns the bytes of a chunk, cut from the cached blocks that it overlaps."""
        first = chunk.offset // _BLOCK_BYTES
        parts, end = [], chunk.offset + chunk.size_bytes
        for begin in range(first * _BLOCK_BYTES, end, _BLOCK_BYTES):
            parts.append(self._block(manifest, begin)[max(0, chunk.offset - begin) : end - begin])
        return b"".join(parts)

    def _block(self, manifest: Manifest, begin: int) -> bytes:
        """Returns the block of a blob that starts at offset `begin`, through a small LRU cache."""

        async def read() -> bytes:
            pieces = self._blobs.stream(manifest, begin, min(begin + _BLOCK_BYTES, manifest.size_bytes))
            return b"".join([bytes(piece) async for piece in pieces])

        key = (manifest.digest, begin)
        block = self._blocks[key] = self._blocks.pop(key, b"") or self._wait(read())
        if len(self._blocks) > _KEPT_BLOCKS:
            del self._blocks[next(iter(self._blocks))]
        return block

    def plain(self, digest: str) -> bytes:
        """Returns the bytes of a blob that is not chunked, and blocks until the event loop has read them."""
        return self._wait(self._blobs.read(digest))

    def _wait[T](self, reading: Coroutine[Any, Any, T]) -> T:
        """Runs a read on the event loop, and blocks the packing thread until it is done or _READ_S has passed."""
        return asyncio.run_coroutine_threadsafe(reading, self._loop).result(_READ_S)


ROUTES = (
    Route("GET", "/v1/jobs/{job}/code", Permission.OUTPUT, or_archived(code, _gone), Mode.READ,
          "Fetch the snapshot, script and lock of a job", query=READ_QUERY | {"no_script"}),
)  # fmt: skip
