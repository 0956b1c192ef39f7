"""The manifests and chunks of large blobs: for clients and agents below /v1/blobs, for masters below /internal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from aiohttp import web

from depalma.common.blob_files.errors import BadBlob
from depalma.common.blob_files.pulling import Holder
from depalma.common.blob_files.sending import send_bytes
from depalma.master.api.bulk_bodies import whole_body
from depalma.master.api.context import Api
from depalma.master.api.long_responses import within_one_poll
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.routes.blobs import digest_in, if_permitted
from depalma.master.api.schemas import Empty
from depalma.master.blobs.freeing import FREEING_PATH, FreeingRequest
from depalma.master.blobs.readers import RECEIPTS_PATH, ReceiptRequest, is_restricted
from depalma.master.blobs.service import HELD_PATH
from depalma.master.blobs.uploads import Sender
from depalma.model.data.attachments import AttachmentsToSend
from depalma.model.data.digests import CHUNKED_SUFFIX, is_chunked
from depalma.model.data.manifests import BATCH_BYTES, MAX_MANIFEST_BYTES, Bytes, Manifest, parse_numbers
from depalma.model.protocols.agents import HOST_HEADER
from depalma.model.protocols.blobs import FOR_MASTERS_HEADER, Introduction, UploadState

_DIGESTS = BodyDecoder(AttachmentsToSend)
_FREEING = BodyDecoder(FreeingRequest)
_HOST = BodyDecoder(Introduction)
_RECEIPTS = BodyDecoder(ReceiptRequest)


def chunked_digest_in(request: web.Request) -> str:
    """Returns the digest in the path, which must be that of a chunked blob. Errors: Problem bad_field."""
    digest = digest_in(request)
    if not is_chunked(digest):
        raise bad_field("digest", digest, f"that of a chunked blob, which ends in {CHUNKED_SUFFIX}")
    return digest


async def put_manifest(api: Api, request: web.Request) -> web.StreamResponse:
    """Begins or resumes the upload of a chunked blob, and replies with the chunks that are still missing.

    The body is the manifest, which lists the blob's chunks. The blob's size is counted towards the caller's quota.

    `base` names an earlier version. A manifest is `DPM1`, and for each chunk its BLAKE3 hash (32 bytes) and size (4
    bytes, little-endian, at most 4 MiB). The digest is the first 52 hexadecimal digits of the manifest's BLAKE3 hash,
    followed by `b3b3b3b3b3b3`. Repeat a request whose answer is `pending`, and begin again here after
    `upload_interrupted`.
    """
    digest, blobs = chunked_digest_in(request), api.services.blobs
    data = bytes(await api.bodies.receive(whole_body, request, MAX_MANIFEST_BYTES))
    manifest = await api.in_thread(lambda: Manifest(data, digest))
    on_masters = await blobs.admission.admit_upload(api.caller, digest, manifest.size_bytes)
    producer = request.headers.get(HOST_HEADER, "") if api.caller.role == "agent" else ""
    sender = Sender(
        _user(api), blobs.readers.readable(api.caller), producer, on_masters, FOR_MASTERS_HEADER in request.headers
    )
    try:
        return await polled(api, request, blobs.uploads.begin(manifest, sender, request.query.get("base", "")))
    except BadBlob:
        blobs.admission.abandon_upload(api.caller, digest)
        raise


async def put_chunks(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores the chunks with these `numbers`, such as `0,1,5`, one after the other: at most 500, and 4 MiB."""
    digest, numbers = chunked_digest_in(request), parse_numbers(request.query.get("numbers", ""))
    data = await api.bodies.receive(whole_body, request, BATCH_BYTES)
    await api.services.blobs.uploads.write(digest, await _admitted_user(api, digest), numbers, data)
    return api.reply(request, Empty())


async def commit(api: Api, request: web.Request) -> web.StreamResponse:
    """Ends an upload. The blob is durable once the answer is no longer `pending`."""
    digest, blobs = chunked_digest_in(request), api.services.blobs

    async def make_durable() -> None:
        await blobs.uploads.commit(digest, await _admitted_user(api, digest))
        await blobs.readers.note_upload(api.caller, digest)

    return await polled(api, request, make_durable())


def _user(api: Api) -> str:
    """Returns the name to which an upload is tied; empty for a caller whose access to blobs is not restricted."""
    return api.caller.name if is_restricted(api.caller) else ""


async def _admitted_user(api: Api, digest: str) -> str:
    """Renews the quota admission of an upload that is under way, and returns its user. Errors: BadBlob, OverQuota."""
    blobs, user = api.services.blobs, _user(api)
    await blobs.admission.renew_upload(api.caller, digest, blobs.uploads.size_bytes(digest, user))
    return user


async def polled(api: Api, request: web.Request, work: Awaitable[list[int] | None]) -> web.Response:
    """Replies with the missing chunks that `work` returns, or with `pending` if it outlasts one poll.

    The timeout ends only the wait. The work goes on in a shared task, which the client's next request joins.
    """
    try:
        missing = await within_one_poll(work)
        state = UploadState(missing or [])
    except TimeoutError:
        state = UploadState(pending=True)
    return api.reply(request, state)


async def holder_to_write(api: Api, request: web.Request) -> web.StreamResponse:
    """Replies with the host to which the client should send an upload's chunks directly, if a host is to store them."""
    digest, uploads = chunked_digest_in(request), api.services.blobs.uploads
    return api.reply(request, await uploads.introduce(digest, await _admitted_user(api, digest), _avoided(request)))


async def holder_to_read(api: Api, request: web.Request) -> web.StreamResponse:
    """Replies with a host or a follower from which the client can read a blob directly, so as to spare the leader.

    The holder serves the path of the chunks at its `url`. If the answer has a `certificate`, trust only that, send the
    `ticket` as the bearer token, and ask again within 20 s. Without a `url`, use the masters. `avoid` lists the names
    of holders that have failed.
    """
    digest, blobs, avoided = chunked_digest_in(request), api.services.blobs, _avoided(request)

    async def respond() -> web.StreamResponse:
        blobs.freeing.note_read(digest)  # This lease lasts until the client asks again.
        if not blobs.has(digest):
            await blobs.holders(digest)  # This raises if the blob is lost.
        found = await blobs.hosts.introduce_reader(digest, avoided, is_on_masters=blobs.has(digest))
        if not found.name and api.leads and (follower := await blobs.follower_with(digest)) not in avoided:
            found = Introduction(name=follower, url=follower)
        return api.reply(request, found)

    return await if_permitted(api, request, digest, respond)


def _avoided(request: web.Request) -> list[str]:
    """Returns the machines from which the client does not want to read a blob, or to which not to send one."""
    return request.query.get("avoid", "").split(",")


async def get_manifest(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends the manifest of a chunked blob, which lists its chunks."""
    digest = chunked_digest_in(request)

    async def read(holder: Holder) -> bytes:
        return (await holder.manifest(digest)).encoded

    return await _send(api, request, digest, read)


async def get_chunks(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends the chunks with the requested `numbers`, concatenated. The caller verifies their hashes."""
    digest, numbers = chunked_digest_in(request), parse_numbers(request.query.get("numbers", ""))
    return await _send(api, request, digest, lambda holder: holder.read(digest, numbers))


async def _send(
    api: Api, request: web.Request, digest: str, read: Callable[[Holder], Awaitable[Bytes]]
) -> web.StreamResponse:
    """Sends what `read` takes from a holder of a chunked blob, if the caller may read the blob."""
    blobs = api.services.blobs
    if api.caller.role == "master":  # Another master asks only for our own copy, which may still be arriving.
        return await send_bytes(request, await read(blobs.store.chunked))

    async def respond() -> web.StreamResponse:
        # Only clients need a lease against freeing: hosts are asked what they are fetching.
        if api.caller.role != "agent":
            blobs.freeing.note_read(digest)
        return await send_bytes(request, await blobs.read_chunked(digest, read))

    return await if_permitted(api, request, digest, respond)


async def fetch(api: Api, request: web.Request) -> web.StreamResponse:
    """Copies a blob from another master or from a host to this master, and keeps it for another grace period."""
    digest, blobs = chunked_digest_in(request), api.services.blobs
    host: Introduction = await api.parsed(request, _HOST, optional=True)

    async def copy() -> None:
        blobs.use(digest)
        await blobs.fetch(digest, host if host.url else request.query.get("source", ""))

    return await polled(api, request, copy())


async def held(api: Api, request: web.Request) -> web.StreamResponse:
    """Replies with those of the named blobs that this master has, and puts off their garbage collection."""
    asked: AttachmentsToSend = await api.parsed(request, _DIGESTS)
    return api.reply(request, list(filter(api.services.blobs.use, asked.digests)))


async def free(api: Api, request: web.Request) -> web.StreamResponse:
    """Helps the leader to free blobs: reports which of them are in use here, or deletes the unused ones."""
    return api.reply(request, api.services.blobs.freeing.answer(await api.parsed(request, _FREEING)))


async def receipts(api: Api, request: web.Request) -> web.StreamResponse:
    """Stores or looks up receipts for another master.

    A receipt records that a user has uploaded a blob, and so may read it before any job refers to it.
    """
    return api.reply(request, await api.services.blobs.readers.receipts.answer(await api.parsed(request, _RECEIPTS)))


_PUBLIC, _INTERNAL = "/v1/blobs/{digest}", "/internal/blobs/{digest}"
_NUMBERS, _TICKET = frozenset({"numbers"}), frozenset({"ticket"})
ROUTES = (
    Route("PUT", f"{_PUBLIC}/manifest", Permission.BLOBS, put_manifest, Mode.WRITE,
          "Begin or resume the upload of a chunked blob", query=frozenset({"base"}), raw_body=True,
          returns=UploadState),
    Route("PUT", f"{_PUBLIC}/chunks", Permission.BLOBS, put_chunks, Mode.WRITE, "Upload chunks",
          query=_NUMBERS, raw_body=True, returns=Empty),
    Route("POST", f"{_PUBLIC}/commit", Permission.BLOBS, commit, Mode.WRITE, "Make an uploaded blob durable",
          returns=UploadState),
    Route("POST", f"{_PUBLIC}/holder", Permission.BLOBS, holder_to_write, Mode.WRITE,
          "Ask where to send the chunks of an upload", query=frozenset({"avoid"}), returns=Introduction),
    Route("GET", f"{_PUBLIC}/holder", Permission.BLOBS, holder_to_read, Mode.LOCAL, "Ask where to read chunks",
          query=frozenset({"avoid"}), returns=Introduction),
    Route("GET", f"{_PUBLIC}/manifest", Permission.BLOBS, get_manifest, Mode.LOCAL, "Read a manifest", query=_TICKET),
    Route("GET", f"{_PUBLIC}/chunks", Permission.BLOBS, get_chunks, Mode.LOCAL, "Read chunks",
          query=_NUMBERS | _TICKET),
    Route("GET", f"{_INTERNAL}/manifest", Permission.MASTER, get_manifest, Mode.LOCAL, "Read a manifest"),
    Route("GET", f"{_INTERNAL}/chunks", Permission.MASTER, get_chunks, Mode.LOCAL, "Read chunks", query=_NUMBERS),
    Route("POST", f"{_INTERNAL}/fetch", Permission.MASTER, fetch, Mode.LOCAL, "Copy a blob to this master",
          query=frozenset({"source"}), body=_HOST, returns=UploadState),
    Route("POST", HELD_PATH, Permission.MASTER, held, Mode.LOCAL, "Ask which blobs this master has",
          body=_DIGESTS, returns=list[str]),
    Route("POST", FREEING_PATH, Permission.MASTER, free, Mode.LOCAL, "Delete blobs that are not in use",
          body=_FREEING, returns=list[str]),
    Route("POST", RECEIPTS_PATH, Permission.MASTER, receipts, Mode.LOCAL, "Note or ask who has uploaded a blob",
          body=_RECEIPTS, returns=bool),
)  # fmt: skip
