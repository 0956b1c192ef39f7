"""Carries out the leader's orders to note commits, and to hand them to a restored cluster."""

from __future__ import annotations

import asyncio
import hashlib
import time

from depalma.agent.blobs.blob_transfer import BlobTransfer, BlobUnavailable
from depalma.common.blob_files.file_ages import written_before
from depalma.model.data.digests import is_chunked, is_digest
from depalma.model.protocols.blobs import ListCommits, NoteCommit, Reply, UploadCommit

_TRANSFER_FOR_S = 2.0


async def carry_out(order: NoteCommit | ListCommits | UploadCommit, blobs: BlobTransfer) -> Reply:
    """Notes a checkpoint commit, lists the notes, or uploads a noted archive. Errors: BlobUnavailable, OSError."""
    cache = blobs.cache
    match order:
        case NoteCommit(note):
            with cache.pinned(note.digest):
                if not is_chunked(note.digest):
                    await blobs.have(note.digest, _TRANSFER_FOR_S)
                await cache.notes.add(note)
        case ListCommits(age_s):
            older = await asyncio.to_thread(written_before, cache.directory, time.time() - age_s)
            return Reply(notes=[*cache.notes, *cache.notes.of_evicted()], older=older)
        case UploadCommit(digest) if is_digest(digest):
            await _upload(digest, blobs)
    return Reply()


async def _upload(digest: str, blobs: BlobTransfer) -> None:
    """Uploads a cached plain blob to the masters, after verifying it. A damaged copy is dropped."""
    try:
        data = await asyncio.to_thread((blobs.cache.directory / digest).read_bytes)
    except FileNotFoundError:
        data = b""
    if hashlib.sha256(data).hexdigest() != digest:
        blobs.cache.drop([digest])  # The leader then turns to another host or version.
        raise BlobUnavailable(f"its copy of blob {digest[:12]} is damaged")
    if problem := await blobs.offer(data, digest, _TRANSFER_FOR_S):
        raise BlobUnavailable(problem)
