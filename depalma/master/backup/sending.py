"""Sends a new backup of a running master as a saved file, without blobs and secrets.

Nothing is written to the master's disk, which may be nearly full, and no second state is built.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from msgspec.structs import replace

from depalma.common.config import ClusterConfig
from depalma.master.backup.manifest import manifest_of
from depalma.master.backup.saved_file import SavedFileWriter
from depalma.master.backup.saving import cluster_file_of, with_records
from depalma.master.backup.spans import Span
from depalma.master.state.cluster_state import ClusterState

_PIECE_BYTES = 1 << 20


async def send_backup(
    config: ClusterConfig, master_id: str, snapshot: Path, state: ClusterState, send: Callable[[bytes], Awaitable[None]]
) -> None:
    """Passes the bytes of the file to `send`. `state` is at least as new as the snapshot.

    Errors: OSError, and those of `send`.
    """
    made, cluster_file = manifest_of(state, config.cluster, master_id, time.time()), cluster_file_of(config, state)
    descriptor = os.open(snapshot, os.O_RDONLY)  # It stays readable when a newer snapshot replaces the file.
    reading, writing = socket.socketpair()

    def write() -> None:
        with os.fdopen(descriptor, "rb"), writing, writing.makefile("wb") as stream:
            writer = SavedFileWriter(stream)
            digest = writer.add_span(Span.whole(Path(f"/proc/self/fd/{descriptor}")))
            whole = with_records(made, config.master(master_id).directory, writer.add_bytes)
            writer.finish(replace(whole, snapshot=digest, cluster_file=writer.add_bytes(cluster_file)))

    # The thread waits for a slow reader, so it is not one of those that the master shares.
    thread = ThreadPoolExecutor(1, "send-backup")
    written = thread.submit(write)
    thread.shutdown(wait=False)
    with reading:  # Closing it ends the thread if the reader has gone.
        reading.setblocking(False)
        while data := await asyncio.get_running_loop().sock_recv(reading, _PIECE_BYTES):
            await send(data)
            await asyncio.sleep(0)  # Neither call yields while the thread and the reader are fast.
    await asyncio.wrap_future(written)
