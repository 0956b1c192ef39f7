"""Uploads and downloads blobs of any size: in pieces, verified, and without sending what the cluster has already."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from typing import IO

import msgspec

from depalma.client.api_call import ApiCall, run
from depalma.client.http.transport import BYTES, UPLOAD_BYTES_PER_S, Request, Response
from depalma.client.routes import blobs as blob_routes
from depalma.client.transfers.chunks import Download, Upload
from depalma.common.files.buffers import new_buffer
from depalma.common.files.chunking import manifest_of
from depalma.errors import DepalmaError, Rejected
from depalma.model import Payload
from depalma.model.data.digests import BadBlob, is_chunked
from depalma.model.data.manifests import CHUNKED_FROM_BYTES, Bytes, Chunk, Manifest
from depalma.model.protocols.blobs import FOR_MASTERS_HEADER, INTERRUPTED, POLL_S, UploadState

#: A callback that takes the bytes transferred so far, and the total.
Progress = Callable[[int, int], object]

#: How often in a row an upload may be interrupted without having made progress.
_MOST_INTERRUPTIONS = 10
#: `pieces` holds so much in memory, and asks the leader for a holder once for each such part.
_PART_BYTES = 64 * 1024 * 1024


def upload(
    source: Bytes | IO[bytes], progress: Progress | None = None, *, for_masters: bool = False
) -> ApiCall[Payload]:
    """Stores bytes, or a whole seekable file, durably. Errors: Rejected (too_large, too_few_hosts).

    `for_masters` says that the masters are going to read the blob themselves, so sending it to a host would be a
    detour.
    """
    size_bytes = memoryview(source).nbytes if isinstance(source, Bytes) else source.seek(0, os.SEEK_END)

    def read(offset: int, count: int) -> Bytes:
        if isinstance(source, Bytes):
            return memoryview(source).cast("B")[offset : offset + count]
        source.seek(offset)
        return source.read(count)

    if size_bytes >= CHUNKED_FROM_BYTES:
        chunks = manifest_of(source)
        yield from upload_chunks(
            chunks, lambda chunk: read(chunk.offset, chunk.size_bytes), progress, for_masters=for_masters
        )
        return chunks.payload
    data = source if isinstance(source, bytes) else bytes(read(0, size_bytes))
    digest = hashlib.sha256(data).hexdigest()
    yield from blob_routes.put(digest, data)
    if progress is not None:
        progress(size_bytes, size_bytes)
    return Payload(digest=digest, size_bytes=len(data))


def upload_chunks(
    manifest: Manifest,
    read: Callable[[Chunk], Bytes],
    progress: Progress | None = None,
    base: str = "",
    *,
    for_masters: bool = False,
) -> ApiCall[int]:
    """Stores a chunked blob durably, and returns how many bytes of chunks had to be sent.

    `read` is called for the missing chunks in order; after an interruption it may start over.
    `base`: the digest of an earlier version; without it, blobs of similar size are searched for chunks.
    Errors: Rejected (too_large, too_few_hosts; bad_digest if `read` returns other bytes than the manifest says).
    """
    path = blob_routes.blob_path(manifest.digest)
    headers = ((FOR_MASTERS_HEADER, "1"),) if for_masters else ()
    begin = Request("PUT", f"{path}/manifest?base={base}", manifest.encoded, BYTES, headers=headers, wait_s=POLL_S)
    sent_bytes = done_bytes = furthest_bytes = interruptions = 0

    def note_sent(size_bytes: int) -> None:
        nonlocal sent_bytes, done_bytes
        sent_bytes += size_bytes
        done_bytes += size_bytes
        if progress is not None:
            progress(done_bytes, manifest.size_bytes)

    chunks = Upload(manifest, read, note_sent)
    while True:
        try:
            missing = yield from _until_done(begin)
            done_bytes = manifest.size_bytes - manifest.size_of(missing)
            if done_bytes > furthest_bytes:
                furthest_bytes, interruptions = done_bytes, 0
            note_sent(0)
            yield from chunks.send(missing)
            yield from _until_done(Request("POST", f"{path}/commit", wait_s=POLL_S))
            return sent_bytes
        except Rejected as error:
            interruptions += 1
            if error.code != INTERRUPTED or interruptions > _MOST_INTERRUPTIONS:
                raise


def _until_done(request: Request) -> ApiCall[list[int]]:
    """Repeats a long poll for the state of an upload until the leader has finished that step.

    Returns the missing chunks.
    """
    while True:
        answer = yield request
        state = msgspec.json.decode(answer.body, type=UploadState)
        if not state.pending:
            return state.missing


def download(payload: Payload, write: Callable[[Bytes], object], progress: Progress | None = None) -> ApiCall[None]:
    """Passes the bytes of a payload to `write` in order, each piece after it was verified.

    A piece is valid only until `write` returns.

    Errors: Rejected (unknown_blob), DepalmaError if they are damaged.
    """
    if is_chunked(payload.digest):
        chunks = yield from manifest(payload.digest)
        yield from download_chunks(chunks, range(len(chunks)), lambda _, data: write(data), progress)
        return
    data = (yield from _download_plain(payload)) if payload.digest else payload.inline
    write(data)
    if progress is not None:
        progress(len(data), len(data))


def pieces(chunks: Manifest, send: Callable[[Request], Response]) -> Iterator[bytes]:
    """Yields the verified bytes of a chunked blob in order, and blocks in `send` to get them. Errors: as `download`."""
    part: list[bytes] = []
    for numbers in chunks.batches(range(len(chunks)), _PART_BYTES):
        run(download_chunks(chunks, numbers, lambda _, data: part.append(bytes(data))), send)
        yield from part
        part.clear()


def download_whole(payload: Payload) -> ApiCall[bytearray | memoryview]:
    """Returns all bytes of a blob in writable memory, which unpickled arrays can use without a copy.

    Errors: as `download`.
    """
    if not is_chunked(payload.digest):
        return bytearray((yield from _download_plain(payload)))
    chunks = yield from manifest(payload.digest)
    whole = new_buffer(chunks.size_bytes)
    yield from Download(chunks, lambda _chunk, _data: None, whole).fetch(range(len(chunks)))
    return whole


def _download_plain(payload: Payload) -> ApiCall[bytes]:
    """Returns the bytes of a blob that is not chunked, verified by their SHA-256. A mismatch is retried once."""
    wait_s = payload.size_bytes / UPLOAD_BYTES_PER_S
    for query in ("", "?check=1"):  # the second time, the master replaces a damaged copy of its own
        answer = yield Request("GET", blob_routes.blob_path(payload.digest) + query, accept=BYTES, wait_s=wait_s)
        if hashlib.sha256(answer.body).hexdigest() == payload.digest:
            return answer.body
    raise DepalmaError(f"blob {payload.digest[:12]} came damaged ({len(answer.body)} bytes)")


def manifest(digest: str) -> ApiCall[Manifest]:
    """Returns the manifest of a chunked blob. Errors: as `download`."""
    answer = yield Request("GET", f"{blob_routes.blob_path(digest)}/manifest", accept=BYTES, wait_s=POLL_S)
    try:
        return Manifest(answer.body, digest)
    except BadBlob as error:
        raise DepalmaError(f"blob {digest[:12]} came damaged: {error}") from None


def download_chunks(
    manifest: Manifest,
    numbers: Iterable[int],
    take: Callable[[Chunk, memoryview], object],
    progress: Progress | None = None,
) -> ApiCall[None]:
    """Passes some chunks of a blob to `take`, in the given order. Each is valid only until `take` returns.

    Errors: as `download`.
    """
    wanted = list(numbers)
    done_bytes, total_bytes = 0, manifest.size_of(wanted)

    def take_and_report(chunk: Chunk, data: memoryview) -> None:
        nonlocal done_bytes
        take(chunk, data)
        done_bytes += len(data)
        if progress is not None:
            progress(done_bytes, total_bytes)

    yield from Download(manifest, take_and_report).fetch(wanted)
