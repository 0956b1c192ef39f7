"""Recognises large data by its content, so that what several calls have in common becomes one attachment.

A loop often passes the same array or model to thousands of calls, and it should be uploaded once. But the program may
change the object in place between two calls, so its identity proves nothing, and hashing it for each call is slow. So
data is compared with copies of what was seen lately. That is several times faster than hashing, and still sees every
change.

Data without a buffer of its own, such as a list, is found by cutting the bytes of the pickle. Pickling the arguments
one by one was rejected, because it would break the identity of objects that they share, and miss what is nested.
"""

from __future__ import annotations

import hashlib
import os
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from depalma.model.data.manifests import Manifest

#: From this size on data is an attachment, …
LARGE_BYTES = 1 << 20
#: … and from this one when it comes for the second time: an upload of its own does not pay for one use.
REPEATED_BYTES = 64 << 10
#: The same in calls with steady arrays, which are many and alike. What is left of each then fits into the log.
STEADY_BYTES = 2048
#: Steady arrays below `LARGE_BYTES` that become attachments: each costs an upload.
_STEADY_SMALL = 32
_KEPT = 64
_KEPT_BYTES = 512 << 20
#: Recent pickles with which a new one is compared.
_COMPARED = 8
_PROBE_BYTES = 256


class Blob:
    """The bytes of an attachment."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    @cached_property
    def manifest(self) -> Manifest | None:
        """The list of the blob's chunks; None if it is too small to be chunked."""
        if len(self.data) < LARGE_BYTES:
            return None
        from depalma.common.files.chunking import manifest_of  # A worker may lack the libraries, and never gets here.

        return manifest_of(self.data)

    @cached_property
    def sha256(self) -> str:
        """The name of the blob if it is stored without chunks, as bundles of code and small values are."""
        return hashlib.sha256(self.data).hexdigest()

    @property
    def digest(self) -> str:
        """The blob's name as a value in a call."""
        return self.sha256 if self.manifest is None else self.manifest.digest


class BlobRange(NamedTuple):
    """Bytes of a pickle that are in a blob."""

    blob: Blob
    begin: int
    end: int


#: A part of a pickle.
Piece = bytes | BlobRange


class _Match(NamedTuple):
    """A range of a new pickle that an older one has too."""

    begin: int
    end: int
    shift: int  #: how much later it stands in the older one


class RecentData:
    """Copies of the large data of recent calls, bounded in number and size. Thread-safe."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Frees the copies. It also makes a new lock, since a forked child may have inherited a held one."""
        self._lock = threading.RLock()
        self._kept: dict[Blob, bool] = {}  #: oldest first; whether it is a part of a pickle, and not a buffer
        #: by a sample and by digest; calls that wait to be sent keep more alive than `_kept` does
        self._alive: weakref.WeakValueDictionary[object, Blob] = weakref.WeakValueDictionary()

    def blob_of(self, buffer: memoryview, *, keep: bool = True) -> Blob:
        """Returns a blob with the buffer's current bytes, which is the same object as before if these bytes were seen
        lately. Without `keep`, it is remembered only while something else holds it.
        """
        sample = _sample(buffer)
        with self._lock:
            blob = self._alive.get(sample)
            if blob is None or not blob.data.startswith(buffer):
                whole = buffer.obj
                # `bytes` cannot change, so they need no copy.
                blob = Blob(whole if type(whole) is bytes and len(whole) == len(buffer) else bytes(buffer))
                # The same content may be alive already, if other data with the same sample came in between.
                blob = self._alive.setdefault(blob.digest, blob)
                self._alive[sample] = blob
            if keep:
                self._keep(blob, is_pickle=False)
            return blob

    def pieces_of(self, data: bytes, least_bytes: int = REPEATED_BYTES) -> list[Piece]:
        """Returns a part of a pickle in pieces; what it shares with a recent one is a range of that.

        This finds a large list or model, which has no buffer of its own, between arguments that differ.
        """
        if len(data) < least_bytes:
            return [data]
        with self._lock:
            newest_first = [blob for blob, is_pickle in reversed(self._kept.items()) if is_pickle]
            for blob in newest_first[:_COMPARED]:
                match = _common_range(data, blob.data)
                if match is not None:
                    self._keep(blob, is_pickle=True)
                    before = self.pieces_of(data[: match.begin], least_bytes)
                    after = self.pieces_of(data[match.end :], least_bytes)
                    return [*before, BlobRange(blob, match.begin + match.shift, match.end + match.shift), *after]
            blob = Blob(data)
            self._keep(blob, is_pickle=True)
        if len(data) < LARGE_BYTES:
            return [data]  # it becomes an attachment if it comes again
        return [BlobRange(blob, 0, len(data))]

    def _keep(self, blob: Blob, *, is_pickle: bool) -> None:
        """Marks a blob as the most recently used, and evicts the oldest ones beyond the limits of number and size."""
        kept = self._kept
        kept.pop(blob, None)
        if len(blob.data) <= _KEPT_BYTES:
            kept[blob] = is_pickle
        while len(kept) > _KEPT or sum(len(one.data) for one in kept) > _KEPT_BYTES:
            del kept[next(iter(kept))]


class SteadyArrays:
    """The arrays of calls whose maker does not change them in between, known by identity instead of by comparison.

    That is cheap enough for smaller ones too, such as the labels and folds of a search.
    """

    def __init__(self) -> None:
        #: By `id`, while the array lives. The blob is None for a small one that was seen once.
        self._known: dict[int, tuple[weakref.ref[object], object, Blob | None]] = {}
        self._small_left = _STEADY_SMALL

    def blob_of(self, buffer: memoryview) -> Blob | None:
        """Returns the attachment for a buffer; None if it is to stay in its pickle.

        A small buffer becomes an attachment when it is seen for the second time.
        """
        if len(buffer) < STEADY_BYTES:
            return None
        known, key, sample = self._known, id(buffer.obj), _sample(buffer)
        _, before, blob = known.get(key, (None, None, None))
        if sample != before:
            blob = recent.blob_of(buffer) if len(buffer) >= LARGE_BYTES else None
        if blob is None and self._small_left > 0 and (sample == before or len(buffer) >= REPEATED_BYTES):
            self._small_left -= 1
            blob = recent.blob_of(buffer)
        with suppress(TypeError):  # not every type can be referred to weakly
            known[key] = weakref.ref(buffer.obj, lambda _: known.pop(key, None)), sample, blob
        return blob

    def forget(self) -> None:
        """Frees the copies: the arrays may change from now on."""
        self._known.clear()
        self._small_left = _STEADY_SMALL


def _sample(buffer: memoryview) -> tuple[int, bytes]:
    """Returns the length and some 256 evenly spaced bytes of a buffer, as a cheap key under which to look for equal
    data.
    """
    return len(buffer), bytes(buffer[:: len(buffer) // 256 | 1])


def _common_range(new: bytes, old: bytes) -> _Match | None:
    """Returns a large part of `new` that is in `old` too. Three short probes are looked for, and a hit is extended."""
    least = max(len(new), len(old)) // 4  # hosts fetch all of `old` for it
    if min(len(new), len(old)) < least:
        return None
    reach = 1024 + len(new) // 32
    for at in (len(new) // 2, len(new) // 5, len(new) * 4 // 5):
        probe = new[at : at + _PROBE_BYTES]
        for near in {at, max(0, at + len(old) - len(new))}:  # as far from the start, or from the end
            found = near if old.startswith(probe, near) else old.find(probe, max(0, near - reach), near + reach)
            if found >= 0:
                begin, end = _grown(memoryview(new), at, old, found)
                if end - begin >= least:
                    return _Match(begin, end, shift=found - at)
    return None


def _grown(new: memoryview, at: int, old: bytes, found: int) -> tuple[int, int]:
    """Extends a match in both directions: returns the longest range of `new` around `at` that equals `old` around
    `found`.
    """
    before = _equal_for(min(at, found), lambda near, far: old.startswith(new[at - far : at - near], found - far))
    after = _equal_for(len(new) - at, lambda near, far: old.startswith(new[at + near : at + far], found + near))
    return at - before, at + after


def _equal_for(most: int, is_equal: Callable[[int, int], bool]) -> int:
    """Returns for how many bytes, up to `most`, two sequences are equal.

    `is_equal` compares them between two distances. Whole blocks are compared first, and the block that differs is then
    bisected.
    """
    near = 0
    while near < most and is_equal(near, min(most, near + REPEATED_BYTES)):
        near = min(most, near + REPEATED_BYTES)
    ends = range(near + 1, min(most, near + REPEATED_BYTES) + 1)
    return near + bisect_left(ends, True, key=lambda far: not is_equal(near, far))


#: Set while calls with steady arrays are pickled.
steady_arrays: ContextVar[SteadyArrays | None] = ContextVar("steady_arrays", default=None)
recent = RecentData()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=recent.forget)
