"""Uploads the attachments that the masters lack, and names them for a submission (model/data/attachments.py)."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec

from depalma import items
from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.routes import blobs as blob_routes
from depalma.errors import Rejected
from depalma.model.data.attachments import MOST_DIGESTS, NOTHING, Attached, AttachmentsMissing, header
from depalma.model.data.digests import is_chunked
from depalma.shipping.pickling import Packed

if TYPE_CHECKING:
    from depalma.shipping.large_data import Blob

#: Masters drop a blob that no job names after a minute at the earliest; during long uploads they are reminded.
_REMIND_S = 20.0
_CONFIRMED_S = 2.0


class Confirmed:
    """A short-lived cache of attachments that the masters have, so that a loop of calls does not ask for each call."""

    def __init__(self) -> None:
        # By the wall clock, which goes on while a laptop sleeps.
        self._known: tuple[float, frozenset[str]] = 0.0, frozenset()

    def covers(self, digests: Iterable[str]) -> bool:
        """Returns whether the masters have confirmed all of these digests within the last `_CONFIRMED_S`."""
        since, known = self._known
        return 0 <= time.time() - since < _CONFIRMED_S and known.issuperset(digests)

    def add(self, digests: Iterable[str], asked_at: float) -> None:
        """Notes digests that the masters had, or received, after the time `asked_at`."""
        since, known = self._known
        is_recent = 0 <= asked_at - since < _CONFIRMED_S
        self._known = (since, known.union(digests)) if is_recent else (asked_at, frozenset(digests))


def packed_arguments(calls: Sequence[bytes]) -> bytes:
    """Returns the packed arguments of tasks, with the table of their attachments."""
    if Packed not in set(map(type, calls)):
        return items.pack(calls)
    return items.pack(calls, header(map(attached_of, calls)))


def attached_of(pickled: bytes) -> Attached:
    """Returns the digests of the code and the data that one pickle needs."""
    if not isinstance(pickled, Packed):
        return NOTHING
    bundle = pickled.code.bundle() if pickled.code else None
    return Attached((bundle.sha256,) if bundle else (), tuple(blob.digest for blob in pickled.blobs))


def upload_attachments(pickles: Iterable[bytes], confirmed: Confirmed | None = None) -> ApiCall[None]:
    """Uploads the user code and the large values that these pickles refer to, unless the masters have them.

    `confirmed` caches the masters' recent answers.
    Errors: Rejected (too_large).
    """
    packed = [one for one in pickles if isinstance(one, Packed) and (one.code is not None or one.blobs)]
    if not packed:
        return
    bundles = (version.bundle() for version in {one.code for one in packed} if version is not None)
    code = {blob.sha256: blob for blob in bundles if blob is not None}
    blobs = code | {blob.digest: blob for one in packed for blob in one.blobs}
    if not blobs:
        return
    if (most := max(len(one.blobs) for one in packed)) > MOST_DIGESTS:
        raise Rejected(f"a call has {most} large values; allowed: {MOST_DIGESTS}. Join or split them", code="too_large")
    if confirmed is not None and confirmed.covers(blobs):
        return
    asked_at = time.time()
    answer = yield from _ask(list(blobs))
    asked_s = time.monotonic()
    for digest in answer.missing:
        yield from _upload(blobs[digest], digest, answer.limit_bytes, is_code=digest in code)
        if time.monotonic() - asked_s > _REMIND_S:
            yield from _ask(list(blobs))
            asked_s = time.monotonic()
    if confirmed is not None:
        confirmed.add(blobs, asked_at)


def _ask(digests: list[str]) -> ApiCall[AttachmentsMissing]:
    """Asks the masters which of these blobs they lack, in batches of the size that a request may have."""
    missing: list[str] = []
    for first in range(0, len(digests), MOST_DIGESTS):
        answer = decoded((yield from blob_routes.missing(digests[first : first + MOST_DIGESTS])), AttachmentsMissing)
        missing += answer.missing
    return msgspec.structs.replace(answer, missing=tuple(missing))


def _upload(blob: Blob, digest: str, limit_bytes: int, *, is_code: bool) -> ApiCall[None]:
    """Uploads one attachment, in chunks if its digest is that of a chunked blob. Errors: Rejected (too_large)."""
    if is_chunked(digest) and blob.manifest is not None:
        from depalma.client.transfers.blobs import upload_chunks  # loads the hash library

        data = memoryview(blob.data)
        yield from upload_chunks(blob.manifest, lambda chunk: data[chunk.offset : chunk.offset + chunk.size_bytes])
        return
    if len(blob.data) > limit_bytes:
        what, advice = (
            ("your own code", "List what tasks do not need in .depalmaignore")
            if is_code
            else ("a value in the call", "Split it, or let the tasks read it from shared storage")
        )
        raise Rejected(
            f"{what} has {len(blob.data)} bytes; allowed: {limit_bytes} (the setting max_blob_bytes). {advice}",
            code="too_large",
        )
    yield from blob_routes.put(digest, blob.data)
