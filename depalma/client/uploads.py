"""Uploads the attachments that the masters lack, and makes the bytes that name them (model/attachments.py)."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from depalma import items
from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.routes import blobs as blob_routes
from depalma.errors import Rejected
from depalma.model.attachments import MOST_DIGESTS, NOTHING, Attached, AttachmentsMissing, header
from depalma.model.digests import is_chunked
from depalma.shipping.pickling import Packed, self_contained, without_chunks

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


class Uploaded(NamedTuple):
    """Which kinds of attachments the masters have accepted.

    With masters of an older release, large data stays inside its pickle, and the user's code is not sent.
    """

    code: bool = False
    data: bool = False
    chunked: bool = True  #: False: they know large blobs by their SHA-256

    def function(self, pickled: bytes) -> bytes:
        """Returns a job's pickled function as it is sent, after a header that names its attachments if it has any."""
        if not isinstance(pickled, Packed) or (pickled.code is None and pickled.parts is None):
            return bytes(pickled)
        return b"".join((header([self._attached(pickled)]), self._sent(pickled)))

    def arguments(self, calls: Sequence[bytes]) -> bytes:
        """Returns the packed arguments of tasks."""
        if Packed not in set(map(type, calls)):
            return items.pack(calls)
        return items.pack(list(map(self._sent, calls)), header(map(self._attached, calls)))

    def _sent(self, pickled: bytes) -> bytes:
        """Returns a pickle in a form that the cluster can read: with its large data inline or unchunked if need be."""
        if not self.data:
            return self_contained(pickled)
        return pickled if self.chunked else without_chunks(pickled)

    def _attached(self, pickled: bytes) -> Attached:
        """Returns the digests of the code and the data that were uploaded for one pickle."""
        if not isinstance(pickled, Packed):
            return NOTHING
        bundle = pickled.code.bundle() if self.code and pickled.code else None
        data = tuple(blob.name(chunked=self.chunked) for blob in pickled.blobs) if self.data else ()
        return Attached((bundle.sha256,) if bundle else (), data)


_NONE = Uploaded()


def upload_attachments(pickles: Iterable[bytes], confirmed: Confirmed | None = None) -> ApiCall[Uploaded]:
    """Uploads the user code and the large values that these pickles refer to, unless the masters have them.

    Returns which kinds of these attachments the cluster accepts. `confirmed` caches the masters' recent answers.
    Errors: Rejected (too_large).
    """
    packed = [one for one in pickles if isinstance(one, Packed) and (one.code is not None or one.blobs)]
    if not packed:
        return _NONE
    bundles = (version.bundle() for version in {one.code for one in packed} if version is not None)
    code = {blob.sha256: blob for blob in bundles if blob is not None}
    blobs = code | {blob.digest: blob for one in packed for blob in one.blobs}
    if not blobs:
        return _NONE
    if (most := max(len(one.blobs) for one in packed)) > MOST_DIGESTS:
        raise Rejected(f"a call has {most} large values; allowed: {MOST_DIGESTS}. Join or split them", code="too_large")
    if confirmed is not None and confirmed.covers(blobs):
        return Uploaded(code=True, data=True)
    asked_at = time.time()
    try:
        answer = yield from _ask(list(blobs))
        chunked = answer.chunked or not any(map(is_chunked, blobs))
        if not chunked:
            blobs = {blob.sha256: blob for blob in blobs.values()}
            answer = yield from _ask(list(blobs))
    except Rejected as error:
        if error.code == "not_found":  # Masters of 0.1 have no attachments.
            return _NONE
        raise
    asked_s = time.monotonic()
    for digest in answer.missing:
        if answer.everywhere or digest in code:
            yield from _upload(blobs[digest], digest, answer.limit_bytes, is_code=digest in code)
        if time.monotonic() - asked_s > _REMIND_S:
            yield from _ask(list(blobs))
            asked_s = time.monotonic()
    if confirmed is not None and answer.everywhere:
        confirmed.add(blobs, asked_at)
    return Uploaded(code=True, data=answer.everywhere, chunked=chunked)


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
        from depalma.client.blobs import upload_chunks  # loads the hash library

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
