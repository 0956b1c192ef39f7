"""Attachments: blobs with user code or large data, which the pickles of a function job refer to. [pure]

Masters never load pickles, so the attachments are named beside them. Those of a job's function are a field of its spec.
Those of its calls are a table in the header of their packed arguments (items.py): it grows with the number of calls,
and so goes into a blob with them, and not into the masters' memory.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from depalma import items
from depalma.model.data.digests import is_digest

Digest = Annotated[str, Meta(pattern="^[0-9a-f]{64}$", max_length=64)]
#: Most digests in one request to the masters, and most attachments of one task, whose assignment must fit into a frame.
MOST_DIGESTS = 10_000


class Attached(Struct, frozen=True, omit_defaults=True, gc=False, forbid_unknown_fields=True):
    """The digests of the attachments of a call or a function."""

    code: Annotated[tuple[str, ...], Meta(max_length=1)] = ()  #: its bundle of user code
    data: Annotated[tuple[str, ...], Meta(max_length=MOST_DIGESTS)] = ()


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
    limit_bytes: int  #: of a plain blob


def header(of_items: Iterable[Attached]) -> bytes:
    """Encodes the table of attachments, given those of each item in order; returns no bytes if no item has any.

    Consecutive items with equal attachments share a row.
    """
    rows, last = [], NOTHING
    for position, attached in enumerate(of_items):
        if attached != last:
            rows.append((position, attached))
            last = attached
    return msgspec.msgpack.encode(rows) if rows else b""


def table_of(packed: bytes | memoryview) -> Table | None:
    """Returns the table of attachments in packed arguments; None if the bytes are none, or its header is no table."""
    if packed[:4] != items.MAGIC:
        return None
    try:
        head = items.header(packed)
        if not head:
            return ()
        table = _decoder.decode(head)
    except (ValueError, RecursionError, msgspec.DecodeError):
        return None
    return table if all(map(is_digest, digests_in(table))) else None


def attached_to(table: Table, position: int) -> Attached:
    """Returns the attachments of the item at `position`, from the last row that begins at or before that item."""
    row = bisect_right(table, position, key=itemgetter(0))
    return table[row - 1][1] if row else NOTHING


def digests_in(table: Table) -> set[str]:
    """Returns the digests of all bundles of code and all data that a table of attachments names."""
    return {digest for _, attached in table for digest in (*attached.code, *attached.data)}
