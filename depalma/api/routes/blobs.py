"""/v1/blobs and /internal/blobs: large values, streamed to and from disk."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping

from aiohttp import web

from depalma.api.context import Api
from depalma.api.problems import Problem
from depalma.api.request_parsing import BODY_TIMEOUT_S, check_encoding, query_choice, too_large
from depalma.api.route import Mode, Permission, Route
from depalma.api.schemas import BlobStored
from depalma.api.submission import check_digest
from depalma.blobs.service import TAKES_ATTACHMENTS


async def put(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob on a majority of masters."""
    digest = _digest(request)
    new = await api.services.blobs.put(_chunks(api, request), digest, request.content_length or 0)
    return _stored(api, request, digest, new)


async def put_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob on this master."""
    digest = _digest(request)
    new = await api.services.blobs.put_here(_chunks(api, request), digest, spare=True)
    return _stored(api, request, digest, new)


async def get(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a blob, fetched from another master if necessary. Supports ranges; `check=1` verifies the digest first."""
    if query_choice(request, "check", ("1",)):
        await api.services.blobs.check(_digest(request))
    return await send_file(api, _digest(request), {})


async def get_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a blob that this master has, and keeps it from being collected for a while."""
    digest = _digest(request)
    if not api.services.blobs.use(digest):
        if request.method == "HEAD":
            return web.Response(status=404, headers={TAKES_ATTACHMENTS: "1"})
        raise Problem("unknown_blob", f"this master does not have blob {digest}")
    return await send_file(api, digest, {})


async def send_file(api: Api, digest: str, headers: Mapping[str, str]) -> web.FileResponse:
    """Returns a response with the blob's bytes. Errors: UnknownBlob."""
    path = await api.services.blobs.fetch(digest)
    return web.FileResponse(path, headers={"Content-Type": "application/octet-stream", **headers})


def _digest(request: web.Request) -> str:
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
