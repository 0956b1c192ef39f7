"""/v1/blobs and /internal/blobs: large values, streamed to and from disk."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from operator import methodcaller

from aiohttp import web

from depalma.api.caller import SERVED
from depalma.api.context import Api
from depalma.api.forwarding import FORWARDED
from depalma.api.problems import Problem
from depalma.api.request_parsing import BODY_TIMEOUT_S, check_encoding, query_choice, too_large
from depalma.api.route import Mode, Permission, Route
from depalma.api.schemas import BlobStored
from depalma.api.submission import check_digest
from depalma.blobs.errors import BadBlob, UnknownBlob
from depalma.blobs.readers import is_restricted, not_readable
from depalma.blobs.service import TAKES_ATTACHMENTS
from depalma.model.digests import is_chunked
from depalma.model.protocol import HOST_HEADER
from depalma.security.tokens import proof


async def put(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob on a majority of masters."""
    digest = digest_in(request)
    blobs, body = api.services.blobs, _chunks(api, request)
    if is_restricted(api.caller):
        body = _verified(body, digest)
    new = await blobs.put(body, digest, request.content_length or 0)
    await blobs.readers.note_upload(api.caller, digest)
    return _stored(api, request, digest, new)


async def put_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob on this master."""
    digest = digest_in(request)
    new = await api.services.blobs.put_here(_chunks(api, request), digest, spare=True)
    return _stored(api, request, digest, new)


async def get(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a blob, fetched from another master if necessary. Supports ranges; `check=1` verifies the digest first."""
    digest = digest_in(request)
    if api.caller.role != "agent":
        digest = api.services.blobs.plain_names.resolve(digest)

    async def respond() -> web.StreamResponse:
        if query_choice(request, "check", ("1",)) and not is_chunked(digest):  # chunks are verified anyway
            await api.services.blobs.check(digest)
        return await send_file(api, digest, {})

    return await if_permitted(api, request, digest, respond)


async def if_permitted(
    api: Api, request: web.Request, digest: str, respond: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Responds if the caller may read a blob. A follower leaves to the leader what it cannot allow or find."""
    blobs = api.services.blobs
    may_read = _is_known_to_be_allowed(api, request, digest)
    is_answered_here = may_read and (blobs.has(digest) or not is_chunked(digest))
    if not is_answered_here and not api.leads:
        leader = await api.leader()
        if leader != api.services.master_id:
            if FORWARDED in request.headers:
                raise Problem("no_leader", f"{leader} leads now; ask again")
            return await api.forwarder.forward(request, leader, write=False)
    if not (may_read or await _is_allowed(api, request, digest)):
        raise not_readable(digest)
    return await respond()


def _is_known_to_be_allowed(api: Api, request: web.Request, digest: str) -> bool:
    readers, host = api.services.blobs.readers, request.headers.get(HOST_HEADER, "")
    if api.caller.role != "agent":
        return readers.is_known_reader(api.caller, digest)
    api.authentication.check_host(request, host)
    ticket = request.query.get("ticket", "").encode(errors="replace")
    return hmac.compare_digest(ticket, ticket_for(api, host, digest).encode()) or readers.is_known_need(host, digest)


async def _is_allowed(api: Api, request: web.Request, digest: str) -> bool:
    await api.services.barrier()  # a new leader may not have applied the reference yet
    if api.caller.role == "agent":
        return await api.services.blobs.readers.is_needed_by(request.headers.get(HOST_HEADER, ""), digest)
    return await api.services.blobs.readers.may_read(api.caller, digest)


def ticket_for(api: Api, host: str, digest: str) -> str:
    """Returns the proof that the leader has allowed a host to read a chunked blob."""
    return proof(api.services.secrets.raft_secret, f"blob {digest} for {host!a}")


async def get_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a blob that this master has, and keeps it from being collected for a while."""
    digest = digest_in(request)
    if not api.services.blobs.use(digest):
        if request.method == "HEAD":
            return web.Response(status=404, headers={TAKES_ATTACHMENTS: "1"})
        raise Problem("unknown_blob", f"this master does not have blob {digest}")
    return await send_file(api, digest, {})


async def send_file(api: Api, digest: str, headers: Mapping[str, str]) -> web.StreamResponse:
    """Returns a response with the blob's bytes. Errors: UnknownBlob."""
    if is_chunked(digest):
        return await _send_chunked(api, SERVED.get().request, digest, headers)
    path = await api.services.blobs.fetch(digest)
    return web.FileResponse(path, headers={"Content-Type": "application/octet-stream", **headers})


async def _send_chunked(api: Api, request: web.Request, digest: str, headers: Mapping[str, str]) -> web.StreamResponse:
    """Sends the bytes, or a range of them, from wherever they are. Every chunk is verified first."""
    blobs = api.services.blobs
    manifest = await blobs.read_chunked(digest, methodcaller("manifest", digest))
    response = web.StreamResponse(
        headers={"Content-Type": "application/octet-stream", "Accept-Ranges": "bytes", **headers}
    )
    try:
        begin, end, _ = request.http_range.indices(manifest.size_bytes)
    except ValueError:
        begin = end = 0
    if "Range" in request.headers:
        if begin >= end:
            return web.Response(status=416, headers={"Content-Range": f"bytes */{manifest.size_bytes}"})
        response.set_status(206)
        response.headers["Content-Range"] = f"bytes {begin}-{end - 1}/{manifest.size_bytes}"
    response.content_length = end - begin
    await response.prepare(request)
    if request.method == "HEAD":
        return response
    try:
        async for data in blobs.stream(manifest, begin, end):
            await response.write(data)
    except (UnknownBlob, BadBlob) as error:
        raise ConnectionResetError(str(error)) from error  # it is too late for an error response
    return response


async def _verified(body: AsyncIterator[bytes], digest: str) -> AsyncIterator[bytes]:
    """The store does not look at the bytes of a blob that it has, but the upload is what lets this user read it."""
    found = hashlib.sha256()
    async for data in body:
        await asyncio.to_thread(found.update, data)
        yield data
    if found.hexdigest() != digest:
        raise BadBlob(f"the bytes have SHA-256 {found.hexdigest()}, not {digest}")


def digest_in(request: web.Request) -> str:
    """Returns the digest in the path. Errors: Problem bad_field."""
    digest = request.match_info["digest"]
    check_digest(digest, "digest")
    return digest


def _stored(api: Api, request: web.Request, digest: str, new: bool) -> web.Response:
    size = api.services.blobs.store.size(digest) or 0
    return api.reply(request, BlobStored(digest, size), status=201 if new else 200)


def _chunks(api: Api, request: web.Request) -> AsyncIterator[bytes]:
    check_encoding(request)
    limit_bytes = api.services.blobs.limit_bytes
    length = request.content_length
    if length is not None and length > limit_bytes:
        raise too_large(limit_bytes, f"{length} bytes")
    return _read_on(request)


async def whole_body(request: web.Request, limit_bytes: int) -> bytes:
    """Returns a body, which may take as long as it makes progress. Errors: Problem too_large, body_timeout."""
    check_encoding(request)
    pieces, size_bytes = [], 0
    async for piece in _read_on(request):
        pieces.append(piece)
        size_bytes += len(piece)
        if size_bytes > limit_bytes:
            raise too_large(limit_bytes, "more")
    return b"".join(pieces)


async def _read_on(request: web.Request) -> AsyncIterator[bytes]:
    while True:
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                chunk = await request.content.readany()
        except TimeoutError:
            raise Problem("body_timeout", f"no data of the body arrived for {BODY_TIMEOUT_S:g} s") from None
        if not chunk:
            return
        yield chunk


def _routes(path: str, public: bool) -> tuple[Route, ...]:
    permission = Permission.BLOBS if public else Permission.MASTER
    scope = "a majority of masters" if public else "this master"
    return (
        Route("PUT", path, permission, put if public else put_here, Mode.LOCAL, f"Store a blob on {scope}",
              raw_body=True, returns=BlobStored, status=201, other_statuses=(200,)),
        Route("GET", path, permission, get if public else get_here, Mode.LOCAL, "Read a blob (supports ranges)",
              query=frozenset({"check"}) if public else frozenset(), other_statuses=(206, 304)),
        Route("HEAD", path, permission, get if public else get_here, Mode.LOCAL, "Check whether a blob exists"),
    )  # fmt: skip


ROUTES = (*_routes("/v1/blobs/{digest}", True), *_routes("/internal/blobs/{digest}", False))
