"""/v1/attachments: what a client has to upload before it submits calls with user code or large data."""

from __future__ import annotations

import asyncio

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.submission import check_digest
from depalma.master.blobs.service import UnknownBlob
from depalma.model.data.attachments import AttachmentsMissing, AttachmentsToSend

_ASKED = BodyDecoder(AttachmentsToSend)
_AT_ONCE = 32


async def missing(api: Api, request: web.Request) -> web.StreamResponse:
    """Replies with those blobs of a submission that the client has to upload.

    The cluster has the other blobs. They are protected from garbage collection for another grace period.
    """
    asked: AttachmentsToSend = await api.parsed(request, _ASKED)
    blobs, lacking = api.services.blobs, []
    for first in range(0, len(asked.digests), _AT_ONCE):
        some = asked.digests[first : first + _AT_ONCE]
        for digest in some:
            check_digest(digest, "digests")
        held = await asyncio.gather(*(_is_held(api, digest) for digest in some))
        lacking += [digest for digest, is_held in zip(some, held, strict=True) if not is_held]
    return api.reply(request, AttachmentsMissing(tuple(lacking), blobs.limit_bytes))


async def _is_held(api: Api, digest: str) -> bool:
    """Returns whether the caller need not upload a blob: the cluster has it, and the caller may read it.

    Such a blob is also made durable and marked as used, so that it is still there when the submission arrives.
    """
    blobs = api.services.blobs
    # Other masters are not asked for a blob that is unknown here. It is most likely new, and one frozen master would
    # delay every new blob.
    if not (blobs.has(digest) or blobs.copies.durable_holders(digest)) or not await blobs.readers.may_read(
        api.caller, digest
    ):
        return False
    try:
        await blobs.ensure_majority(digest)
    except UnknownBlob:
        return False
    blobs.freeing.note_read(digest)
    await blobs.readers.note_spared_upload(api.caller, digest)
    return True


ROUTES = (
    Route("POST", "/v1/attachments", Permission.SUBMIT, missing, Mode.WRITE,
          "Ask which blobs of a submission are missing", body=_ASKED, returns=AttachmentsMissing),
)  # fmt: skip
