"""Recognises large data by its content, so that what several calls have in common becomes one attachment.

Data is compared with copies of what was seen lately. That is several times faster than hashing it again, and still
sees every change that was made in place.
"""

from __future__ import annotations

import hashlib
import os
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable
from functools import cached_property

#: From this size on data is an attachment, …
LARGE_BYTES = 1 << 20
#: … and from this one when it comes for the second time: an upload of its own does not pay for one use.
REPEATED_BYTES = 64 << 10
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
    def digest(self) -> str:
        """Their SHA-256."""
        return hashlib.sha256(self.data).hexdigest()


#: A part of a pickle: the bytes themselves, or a range of a blob.
Piece = bytes | tuple[Blob, int, int]


class RecentData:
    """Copies of the large data of recent calls, bounded in number and size. Thread-safe."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Frees the copies."""
        self._lock = threading.RLock()
        self._kept: dict[Blob, bool] = {}  #: oldest first; whether it is a part of a pickle, and not a buffer
        #: by a sample and by digest; calls that wait to be sent keep more alive than `_kept` does
        self._alive: weakref.WeakValueDictionary[object, Blob] = weakref.WeakValueDictionary()

    def blob_of(self, buffer: memoryview) -> Blob:
        """Returns a blob with the bytes that the buffer has now."""
        sample = len(buffer), bytes(buffer[:: len(buffer) // 256 | 1])
        with self._lock:
            blob = self._alive.get(sample)
            if blob is None or not blob.data.startswith(buffer):
                whole = buffer.obj
                blob = Blob(whole if type(whole) is bytes and len(whole) == len(buffer) else bytes(buffer))
                blob = self._alive[sample] = self._alive.setdefault(blob.digest, blob)
            self._keep(blob, is_pickle=False)
            return blob

    def pieces_of(self, data: bytes) -> list[Piece]:
        """Returns a part of a pickle in pieces; what it shares with a recent one is a range of that.

        This finds a large list or model, which has no buffer of its own, between arguments that differ.
        """
        if len(data) < REPEATED_BYTES:
            return [data]
        with self._lock:
            for blob in [blob for blob, is_pickle in reversed(self._kept.items()) if is_pickle][:_COMPARED]:
                if (common := _common_range(data, blob.data)) is not None:
                    begin, end, shift = common
                    self._keep(blob, is_pickle=True)
                    before, after = self.pieces_of(data[:begin]), self.pieces_of(data[end:])
                    return [*before, (blob, begin + shift, end + shift), *after]
            self._keep(blob := Blob(data), is_pickle=True)
        return [(blob, 0, len(data)) if len(data) >= LARGE_BYTES else data]

    def _keep(self, blob: Blob, *, is_pickle: bool) -> None:
        kept = self._kept
        kept.pop(blob, None)
        if len(blob.data) <= _KEPT_BYTES:
            kept[blob] = is_pickle
        while len(kept) > _KEPT or sum(len(one.data) for one in kept) > _KEPT_BYTES:
            del kept[next(iter(kept))]


def _common_range(new: bytes, old: bytes) -> tuple[int, int, int] | None:
    """Returns begin and end of a good part of `new` that is in `old` too, and how much later it is there."""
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
                    return begin, end, found - at
    return None


def _grown(new: memoryview, at: int, old: bytes, found: int) -> tuple[int, int]:
    """Returns the longest range around `at` that equals the one around `found`."""
    before = _equal_for(min(at, found), lambda near, far: old.startswith(new[at - far : at - near], found - far))
    after = _equal_for(len(new) - at, lambda near, far: old.startswith(new[at + near : at + far], found + near))
    return at - before, at + after


def _equal_for(most: int, is_equal: Callable[[int, int], bool]) -> int:
    """Returns the distance, up to `most`, of the first difference; `is_equal` compares between two distances."""
    near = 0
    while near < most and is_equal(near, min(most, near + REPEATED_BYTES)):
        near = min(most, near + REPEATED_BYTES)
    ends = range(near + 1, min(most, near + REPEATED_BYTES) + 1)
    return near + bisect_left(ends, True, key=lambda far: not is_equal(near, far))


recent = RecentData()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=recent.forget)
