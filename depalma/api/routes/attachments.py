"""/v1/attachments: what a client has to upload before it submits calls with user code or large data."""

from __future__ import annotations

import asyncio

from aiohttp import web

from depalma.api.context import Api
from depalma.api.request_parsing import BodyDecoder
from depalma.api.route import Mode, Permission, Route
from depalma.api.submission import check_digest
from depalma.blobs.service import UnknownBlob
from depalma.model.attachments import AttachmentsMissing, AttachmentsToSend
from depalma.model.features import Capability
from depalma.state.cluster_state import ClusterState

_ASKED = BodyDecoder(AttachmentsToSend)
_AT_ONCE = 32


async def missing(api: Api, request: web.Request) -> web.StreamResponse:
    """Replies with those blobs of a submission that the client has to upload, and with the formats that it may use.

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
    everywhere = _agents_take_attachments(api.state) and await api.features.allows(Capability.ATTACHMENTS)
    level = api.state.lowest_level()
    chunked, compact_files = level >= Capability.CHUNKED_BLOBS, level >= Capability.COMPACT_FILES
    return api.reply(request, AttachmentsMissing(tuple(lacking), everywhere, blobs.limit_bytes, chunked, compact_files))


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


def _agents_take_attachments(state: ClusterState) -> bool:
    """Returns whether the agents of all live hosts support attachments, the blobs of code and data sent with calls.

    Lost and down hosts count only if there are no others, so one that was off during an upgrade holds nobody back.
    """
    hosts = [host for host in state.hosts.values() if host.state not in ("lost", "down")] or state.hosts.values()
    return all(host.facts is None or host.facts.attachments for host in hosts)


ROUTES = (
    Route("POST", "/v1/attachments", Permission.SUBMIT, missing, Mode.WRITE,
          "Ask which blobs of a submission are missing", body=_ASKED, returns=AttachmentsMissing),
)  # fmt: skip
