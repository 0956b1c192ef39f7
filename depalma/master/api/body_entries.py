"""Counts the entries of a request's body, and splits a list into its entries, without decoding them.

Decoding holds the GIL even in a thread. Its time and memory grow with the number of entries, and a body at the limit
of bytes has room for millions.
"""

from __future__ import annotations

from functools import cache
from itertools import takewhile
from typing import Any

import msgspec

from depalma.model.submission.sources import MAX_SOURCES

#: The most entries of lists and maps that are decoded in one step.
MAX_ENTRIES = 300_000
#: The `sources` of tasks may have so many besides: eight for each task of a map over a job. They are only numbers, and
#: are decoded in a third of the time that a map of MAX_ENTRIES texts takes.
_MAX_SOURCE_ENTRIES = 8 * MAX_SOURCES

# By the first byte of a msgpack value: the bytes of a value of fixed size, and those of the length of any other.
_FIXED = {0xCA: 4, 0xCB: 8} | {0xCC + n: 1 << n % 4 for n in range(8)} | {0xD4 + n: 1 + (1 << n) for n in range(5)}
_FIXED |= {0xA0 + n: n for n in range(32)}
_LENGTH = {first + n: 1 << n for first in (0xC4, 0xC7, 0xD9) for n in range(3)} | {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}
_EXTENSIONS = range(0xC7, 0xCA)
_ARRAYS = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
_MAPS = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})


class _EncodedSources(msgspec.Struct, frozen=True):
    sources: msgspec.Raw = msgspec.Raw()


def has_too_many_entries(data: bytes, *, packed: bool, has_sources: bool = False) -> bool:
    """Returns whether a body has more than MAX_ENTRIES. In JSON, each comma counts as one.

    With `has_sources`, the body's field of that name has room of its own. Errors: those of decoding.
    """
    if len(data) <= MAX_ENTRIES:
        return False

    def entries(value: bytes, most: int) -> int:
        return packed_entries(value, most) if packed else value.count(b",")

    most = MAX_ENTRIES
    if has_sources:
        sources = (msgspec.msgpack.decode if packed else msgspec.json.decode)(data, type=_EncodedSources).sources
        most += min(entries(bytes(sources), _MAX_SOURCE_ENTRIES), _MAX_SOURCE_ENTRIES)
    return entries(data, most) > most


def packed_entries(data: bytes, most: int = MAX_ENTRIES) -> int:
    """Returns the number of entries in all arrays and maps of a msgpack value. It stops above `most`."""
    entries, unread, place = 0, 1, 0
    while unread and place < len(data) and entries <= most:
        first = data[place]
        place, unread = place + 1, unread - 1
        if width := _LENGTH.get(first):
            length = int.from_bytes(data[place : place + width])
            place += width + (first in _EXTENSIONS)
        else:
            length = first & 0x0F if 0x80 <= first < 0xA0 else _FIXED.get(first, 0)
        if first in _ARRAYS or first in _MAPS:
            entries += length
            unread += 2 * length if first in _MAPS else length
        else:
            place += length
    return entries


def first_entries(data: bytes, most: int, *, packed: bool) -> list[msgspec.Raw]:
    """Returns up to `most` entries of a list, still encoded. Errors: msgspec.DecodeError."""
    row = (msgspec.msgpack.decode if packed else msgspec.json.decode)(data, type=_row_type(most))
    return list(takewhile(bool, msgspec.structs.astuple(row)))


@cache
def _row_type(length: int) -> Any:
    """Returns a struct that is read from a list. It skips the surplus entries, where a list type would build each."""
    return msgspec.defstruct("Row", [(f"entry{n}", msgspec.Raw, None) for n in range(length)], array_like=True)
