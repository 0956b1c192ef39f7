"""/v1/blobs and /internal/blobs: large values, streamed to and from disk."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from collections.abc import AsyncIterator, Awaitable, Callable

from aiohttp import web
from msgspec import Struct

from depalma.common.blob_files.errors import BadBlob
from depalma.common.security.tokens import proof
from depalma.master.api.blob_download import send_file
from depalma.master.api.bulk_bodies import body_pieces
from depalma.master.api.context import Api
from depalma.master.api.forwarding import FORWARDED
from depalma.master.api.plain_uploads import ADMISSION_PATH, AdmissionRequest, PlainUpload, refusal_of
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder, query_choice
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import BlobStored, Empty
from depalma.master.api.submission import check_digest
from depalma.master.blobs.readers import is_restricted, not_readable
from depalma.master.blobs.service import SMALL_PATH
from depalma.model.data.attachments import Digest
from depalma.model.data.digests import is_chunked
from depalma.model.data.manifests import Bytes
from depalma.model.protocols.agents import HOST_HEADER

_ADMISSION = BodyDecoder(AdmissionRequest)


class SmallBlobs(Struct, frozen=True, forbid_unknown_fields=True):
    """Several blobs in one request."""

    contents: dict[Digest, bytes] = {}  #: by their SHA-256


_SMALL = BodyDecoder(SmallBlobs)


async def put(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob under the SHA-256 of its bytes, and answers when a majority of masters has it on disk."""
    digest = digest_in(request)
    blobs, body = api.services.blobs, _chunks(api, request)
    if is_restricted(api.caller):
        body = _verified(body, digest)
    leader = None if api.leads else api.services.replica.leader_id
    new = await PlainUpload(blobs, api.caller, digest, leader).store(body, request.content_length or 0)
    await blobs.readers.note_upload(api.caller, digest)
    return _stored(api, request, digest, new)


async def admit(api: Api, request: web.Request) -> web.StreamResponse:
    """Counts an upload that another master receives towards its user's quota. Replies with the refusal, or with ""."""
    return api.reply(request, await refusal_of(api.services.blobs, await api.parsed(request, _ADMISSION)))


async def put_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores a blob on this master."""
    digest = digest_in(request)
    new = await api.services.blobs.put_here(_chunks(api, request), digest, spare=True)
    return _stored(api, request, digest, new)


async def put_small(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores small blobs, and answers when a majority of masters has all of them on disk."""
    await api.services.blobs.put_small((await api.parsed(request, _SMALL)).contents)
    return api.reply(request, Empty())


async def put_small_here(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores small blobs on this master."""
    await api.services.blobs.put_small_here((await api.parsed(request, _SMALL)).contents)
    return api.reply(request, Empty())


async def get(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a blob, fetched from another master if necessary. Supports ranges; `check=1` verifies the digest first."""
    digest = digest_in(request)
    # The code log shows each archive by its SHA-256, although a large one is stored in chunks.
    digest = next((entry.blob for entry in api.state.code if entry.digest == digest), digest)

    async def respond() -> web.StreamResponse:
        if query_choice(request, "check", ("1",)) and not is_chunked(digest):  # chunks are verified anyway
            await api.services.blobs.check(digest)
        return await send_file(api, digest, {})

    return await if_permitted(api, request, digest, respond)


async def if_permitted(
    api: Api, request: web.Request, digest: str, respond: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Calls `respond` if the caller may read a blob.

    A follower forwards the request to the leader if it cannot confirm the permission, or lacks a chunked blob.
    """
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
    """Returns whether this master can tell, without asking another, that the caller may read a blob.

    An agent may if it shows a ticket, which is the leader's signed permission, or if its host is known to need the
    blob.
    """
    readers, host = api.services.blobs.readers, request.headers.get(HOST_HEADER, "")
    if api.caller.role != "agent":
        return readers.is_known_reader(api.caller, digest)
    api.authentication.check_host(request, host)
    ticket = request.query.get("ticket", "").encode(errors="replace")
    return hmac.compare_digest(ticket, ticket_for(api, host, digest).encode()) or readers.is_known_need(host, digest)


async def _is_allowed(api: Api, request: web.Request, digest: str) -> bool:
    """Decides after a read barrier whether the caller may read a blob.

    An agent may if its host needs the blob, for example for a task that was sent to it.
    """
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
        raise Problem("unknown_blob", f"this master does not have blob {digest}")
    return await send_file(api, digest, {})


async def _verified(body: AsyncIterator[Bytes], digest: str) -> AsyncIterator[Bytes]:
    """Yields an upload's body, and raises BadBlob at the end unless it has the digest.

    The store does not check the bytes of a blob that it already has. But an upload earns the right to read the blob, so
    knowing only the digest must not be enough.
    """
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
    """Replies to an upload with the blob's digest and size. The status is 201 if the blob is new on this master."""
    size = api.services.blobs.store.size(digest) or 0
    return api.reply(request, BlobStored(digest, size), status=201 if new else 200)


def _chunks(api: Api, request: web.Request) -> AsyncIterator[Bytes]:
    """Returns the pieces of an upload's body as they arrive, up to the size limit of a blob."""
    return body_pieces(request, api.services.blobs.limit_bytes)


def _routes(path: str, public: bool) -> tuple[Route, ...]:
    """Returns the routes of plain blobs: `public` for clients and agents, or else the internal ones for masters."""
    permission = Permission.BLOBS if public else Permission.MASTER
    scope = "a majority of masters" if public else "this master"
    return (
        Route("PUT", path, permission, put if public else put_here, Mode.LOCAL, f"Store a blob on {scope}",
              raw_body=True, returns=BlobStored, status=201, other_statuses=(200,)),
        Route("GET", path, permission, get if public else get_here, Mode.LOCAL, "Read a blob (supports ranges)",
              query=frozenset({"check"}) if public else frozenset(), other_statuses=(206, 304)),
        Route("HEAD", path, permission, get if public else get_here, Mode.LOCAL, "Check whether a blob exists"),
    )  # fmt: skip


ROUTES = (
    *_routes("/v1/blobs/{digest}", True),
    *_routes("/internal/blobs/{digest}", False),
    Route("POST", "/v1/agent/small-blobs", Permission.AGENT, put_small, Mode.LOCAL,
          "Store several small blobs on a majority of masters", body=_SMALL, returns=Empty),
    Route("POST", SMALL_PATH, Permission.MASTER, put_small_here, Mode.LOCAL,
          "Store several small blobs on this master", body=_SMALL, returns=Empty),
    Route("POST", ADMISSION_PATH, Permission.MASTER, admit, Mode.LOCAL, "Count an upload towards its user's quota",
          body=_ADMISSION, returns=str),
)  # fmt: skip
