"""Attachments: blobs with user code or large data, which the pickles of a function job refer to. [pure]

Masters never open pickles, so a table beside them names the attachments. It is the header of packed arguments
(items.py), or stands before a function's pickle, as opcodes that push it and pop it again. Readers that know nothing of
attachments skip it in both places, and the log has no field for it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from depalma import items

Digest = Annotated[str, Meta(pattern="^[0-9a-f]{64}$", max_length=64)]
#: Most digests in one request to the masters, and most attachments of one task, whose assignment must fit into a frame.
MOST_DIGESTS = 10_000
_MAGIC = b"DPA1"
_PUSH_BYTES, _POP = b"B", b"0"


class Attached(Struct, frozen=True, array_like=True, gc=False):
    """The attachments of a call or a function."""

    code: Annotated[tuple[Digest, ...], Meta(max_length=1)] = ()  #: its bundle of user code
    data: Annotated[tuple[Digest, ...], Meta(max_length=MOST_DIGESTS)] = ()


NOTHING = Attached()
#: Rows (position, attachments): each holds from the item at its position up to the next row.
Table = tuple[tuple[int, Attached], ...]
_decoder: msgspec.msgpack.Decoder[Table] = msgspec.msgpack.Decoder(Table)


class AttachmentsToSend(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of `POST /v1/attachments`."""

    digests: Annotated[tuple[str, ...], Meta(max_length=MOST_DIGESTS)]


class AttachmentsMissing(Struct, frozen=True):
    """The response to `POST /v1/attachments`."""

    missing: tuple[str, ...]  #: to be uploaded; the others are on a majority, and their grace period begins anew
    everywhere: bool  #: no master or agent is known to be too old for attachments
    limit_bytes: int  #: of a plain blob
    chunked: bool = False  #: all masters and agents can read chunked blobs
    compact_files: bool = False  #: all of them have `Capability.COMPACT_FILES`


def header(of_items: Iterable[Attached]) -> bytes:
    """Encodes the table of attachments, given those of each item in order; returns no bytes if no item has any.

    Consecutive items with equal attachments share a row. The table is wrapped in pickle opcodes that push it and pop it
    again, so it can stand before a pickle without changing what that loads.
    """
    rows, last = [], NOTHING
    for position, attached in enumerate(of_items):
        if attached != last:
            rows.append((position, attached))
            last = attached
    table = _MAGIC + msgspec.msgpack.encode(rows)
    return _PUSH_BYTES + len(table).to_bytes(4, "little") + table + _POP if rows else b""


def table_of(data: bytes | memoryview) -> Table:
    """Returns the table of attachments in packed arguments or before a pickle; empty if it is missing or damaged."""
    try:
        head = items.header(data) if data[:4] == items.MAGIC else data
        if head[:1] != _PUSH_BYTES or head[5:9] != _MAGIC:
            return ()
        return _decoder.decode(head[9 : 5 + int.from_bytes(head[1:5], "little")])
    except (ValueError, RecursionError, msgspec.DecodeError):
        return ()


def attached_to(table: Table, position: int) -> Attached:
    """Returns the attachments of the item at `position`, from the last row that begins at or before that item."""
    row = bisect_right(table, position, key=itemgetter(0))
    return table[row - 1][1] if row else NOTHING


def digests_in(table: Table) -> set[str]:
    """Returns the digests of all bundles of code and all data that a table of attachments names."""
    return {digest for _, attached in table for digest in (*attached.code, *attached.data)}
