"""/v1/snapshot: the whole replicated state as a file, for backups."""

from __future__ import annotations

import asyncio
import os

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


async def snapshot(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a snapshot with everything that was acknowledged before the request."""
    if request.method == "HEAD":
        return web.Response(content_type="application/octet-stream")
    require_own_release(request.headers.get("User-Agent", ""), "to save a snapshot")  # The client reads it back.
    await api.services.barrier()
    await api.record("snapshot.save")
    api.services.blobs.hold(BLOBS_HELD_S)  # the client fetches the blobs after the snapshot
    try:
        with api.services.blobs.freeing.paused(then_hold_s=BLOBS_HELD_S):
            path = await api.services.replica.snapshot()
    except SnapshotFailed as error:
        raise Problem("snapshot_failed", str(error), status=500) from error
    # Opened at once, so that it stays readable when a newer snapshot replaces it.
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return await _send(request, descriptor, str(path))
    finally:
        # In a thread: if the file was replaced meanwhile, closing it frees its disk space, which takes time.
        await asyncio.get_running_loop().run_in_executor(None, os.close, descriptor)


async def _send(request: web.Request, descriptor: int, path: str) -> web.StreamResponse:
    """Streams an open snapshot file, with its position in the log in the headers. Disconnects a reader that stalls."""
    header = SnapshotReader(lambda offset, size: os.pread(descriptor, size, offset), path).header
    response = web.StreamResponse(
        headers={
            "Content-Type": "application/octet-stream",
            "Depalma-Index": str(header.sequence),
            "Depalma-Snapshot-Entry": str(header.index),
        }
    )
    size = response.content_length = os.fstat(descriptor).st_size
    await response.prepare(request)
    loop = asyncio.get_running_loop()
    for offset in range(0, size, CHUNK_BYTES):
        data = await loop.run_in_executor(None, os.pread, descriptor, CHUNK_BYTES, offset)
        try:
            async with asyncio.timeout(STUCK_S):
                await response.write(data)
        except TimeoutError:
            raise ConnectionResetError(f"the reader took nothing for {STUCK_S:g} s") from None
    await response.write_eof()
    return response


ROUTES = (
    Route(
        "GET",
        "/v1/snapshot",
        Permission.ADMIN,
        snapshot,
        Mode.LEADER,
        "Save the whole state as a file for `snapshot restore`",
    ),
)
