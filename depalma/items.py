"""Packs the arguments of all tasks of a map into one byte string, from which each can be read alone. [pure]

Layout: magic `DPI1`, count (u32), count + 1 offsets (u64, little endian, from the start of the data), the data.
So a map with 100,000 short arguments has one value of modest size, and a master reads the argument of a task without
decoding or unpickling the others. What stands in the data before the first item is a header
(model/data/attachments.py).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import pairwise

MAGIC = b"DPI1"
_HEAD = struct.Struct("<4sI")
_OFFSET = struct.Struct("<Q")
_AT_ONCE = 10_000


class BadItems(ValueError):
    """The packed arguments are damaged, or not made by `pack`."""


def pack(items: Sequence[bytes], header: bytes = b"") -> bytes:
    """Returns the packed form of `items`; `read(pack(items), i) == items[i]`."""
    offsets = [len(header)]
    for item in items:
        offsets.append(offsets[-1] + len(item))
    head = _HEAD.pack(MAGIC, len(items)) + struct.pack(f"<{len(offsets)}Q", *offsets)
    return b"".join((head, header, *items))


def header(packed: bytes | memoryview) -> bytes:
    """Returns the header of packed arguments, which lies between the offsets and the first item. Errors: BadItems."""
    if len(packed) < _HEAD.size + _OFFSET.size:
        raise BadItems("packed arguments are shorter than their header")
    start = _HEAD.size + _OFFSET.size * (_HEAD.unpack_from(packed)[1] + 1)
    return bytes(packed[start : start + _OFFSET.unpack_from(packed, _HEAD.size)[0]])


def count(packed: bytes | memoryview) -> int:
    """Returns the number of items, after checking the total length. Errors: BadItems."""
    if len(packed) < _HEAD.size:
        raise BadItems("packed arguments are shorter than their header")
    head: tuple[bytes, int] = _HEAD.unpack_from(packed)
    magic, number = head
    if magic != MAGIC:
        raise BadItems("packed arguments do not start with DPI1")
    data_start = _HEAD.size + _OFFSET.size * (number + 1)
    if len(packed) < data_start:
        raise BadItems(f"packed arguments are cut short: {len(packed)} bytes for {number:d} offsets")
    (end,) = _OFFSET.unpack_from(packed, data_start - _OFFSET.size)
    if data_start + end != len(packed):
        raise BadItems(f"packed arguments have {len(packed) - data_start:d} data bytes, the last offset says {end:d}")
    return number


def check(packed: bytes | memoryview) -> None:
    """Checks that the offsets of all items are in order and within the data. Errors: BadItems."""
    number = count(packed)
    room = len(packed) - _HEAD.size - _OFFSET.size * (number + 1)
    for first in range(0, number, _AT_ONCE):
        some = min(_AT_ONCE, number - first) + 1
        offsets = struct.unpack_from(f"<{some}Q", packed, _HEAD.size + _OFFSET.size * first)
        for position, (begin, end) in enumerate(pairwise(offsets), first):
            if not begin <= end <= room:
                raise BadItems(f"offsets of item {position} are damaged: {begin:d}..{end:d}")


def read(packed: bytes | memoryview, position: int, limit_bytes: int = 0) -> bytes:
    """Returns item `position` of packed arguments; with `limit_bytes`, at most so many bytes of it.

    Errors: IndexError outside the range, BadItems for damaged offsets.
    """
    if len(packed) < _HEAD.size:
        raise BadItems("packed arguments are shorter than their header")
    _, number = _HEAD.unpack_from(packed)
    if not 0 <= position < number:
        raise IndexError(f"item {position} of {number:d}")
    start = _HEAD.size + _OFFSET.size * (number + 1)
    if len(packed) < start:
        raise BadItems(f"packed arguments are cut short: {len(packed)} bytes for {number:d} offsets")
    begin, end = struct.unpack_from("<2Q", packed, _HEAD.size + _OFFSET.size * position)
    if not begin <= end <= len(packed) - start:
        raise BadItems(f"offsets of item {position} are damaged: {begin:d}..{end:d}")
    return bytes(packed[start + begin : start + (min(end, begin + limit_bytes) if limit_bytes else end)])
