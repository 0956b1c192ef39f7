"""/v1/backup and /v1/snapshot: a backup of the leader as one file, and the replicated state alone."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from aiohttp import web

from depalma.consensus import SnapshotFailed
from depalma.consensus.snapshot_format import SnapshotReader
from depalma.master.api.client_versions import require_own_release
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.route import Mode, Permission, Route

CHUNK_BYTES = 1 << 20
#: A reader that takes nothing for this long is disconnected.
STUCK_S = 60.0
#: Blobs that the snapshot references are kept for this long, even if their jobs are forgotten meanwhile.
BLOBS_HELD_S = 3600.0


async def backup(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a backup with everything that was acknowledged before the request, as a tar that a restore takes.

    It has the state, the archive, the audit log, the history and the cluster file. It has no blobs, and none of the
    masters' tokens and keys. If the answer breaks off, a restore refuses the file.
    """
    if request.method == "HEAD":
        return web.Response(content_type="application/octet-stream")
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    async with _saving(api):
        await api.services.send_backup(partial(_write, request, response))
    await response.write_eof()
    return response


async def snapshot(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a snapshot with everything that was acknowledged before the request."""
    if request.method == "HEAD":
        return web.Response(content_type="application/octet-stream")
    require_own_release(request.headers.get("User-Agent", ""), "to save a snapshot")  # The client reads it back.
    async with _saving(api):
        path = await api.services.replica.snapshot()
    # Opened at once, so that it stays readable when a newer snapshot replaces it.
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return await _send(request, descriptor, str(path))
    finally:
        # In a thread: if the file was replaced meanwhile, closing it frees its disk space, which takes time.
        await asyncio.get_running_loop().run_in_executor(None, os.close, descriptor)


@asynccontextmanager
async def _saving(api: Api) -> AsyncIterator[None]:
    """Records a save in the audit log, and keeps the blobs that its state names, which the client fetches later."""
    await api.services.barrier()
    await api.record("snapshot.save")
    api.services.blobs.hold(BLOBS_HELD_S)
    try:
        with api.services.blobs.freeing.paused(then_hold_s=BLOBS_HELD_S):
            yield
    except SnapshotFailed as error:
        raise Problem("snapshot_failed", str(error), status=500) from error


async def _send(request: web.Request, descriptor: int, path: str) -> web.StreamResponse:
    """Streams an open snapshot file, with its position in the log in the headers."""
    header = SnapshotReader(lambda offset, size: os.pread(descriptor, size, offset), path).header
    response = web.StreamResponse(
        headers={
            "Content-Type": "application/octet-stream",
            "Depalma-Index": str(header.sequence),
            "Depalma-Snapshot-Entry": str(header.index),
        }
    )
    size = response.content_length = os.fstat(descriptor).st_size
    loop = asyncio.get_running_loop()
    for offset in range(0, size, CHUNK_BYTES):
        await _write(request, response, await loop.run_in_executor(None, os.pread, descriptor, CHUNK_BYTES, offset))
    await response.write_eof()
    return response


async def _write(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Sends the next bytes of an answer, and its headers before the first. Disconnects a reader that stalls."""
    await response.prepare(request)
    try:
        async with asyncio.timeout(STUCK_S):
            await response.write(data)
    except TimeoutError:
        raise ConnectionResetError(f"the reader took nothing for {STUCK_S:g} s") from None


ROUTES = (
    Route("GET", "/v1/backup", Permission.ADMIN, backup, Mode.LEADER, "Save a backup as a file for `snapshot restore`"),
    Route("GET", "/v1/snapshot", Permission.ADMIN, snapshot, Mode.LEADER, "Save only the replicated state as a file"),
)
