"""Reads the attachments that releases up to 0.6 have hidden in the opcodes of pickles. [pure]

Their table stood before a function's pickle, or as the header of packed arguments, between opcodes that push it and pop
it again. Such a pickle loads as it is. A payload may be a blob, which is named by its bytes and cannot be rewritten, so
the table is converted whenever a payload is read.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from depalma import items
from depalma.model.data.attachments import Attached, Digest, Table, table_of

_PUSH_BYTES, _MAGIC = b"B", b"DPA1"


class _Attached(Struct, frozen=True, array_like=True, gc=False):
    code: Annotated[tuple[Digest, ...], Meta(max_length=1)] = ()
    data: Annotated[tuple[Digest, ...], Meta(max_length=10_000)] = ()


_decoder = msgspec.msgpack.Decoder(tuple[tuple[int, _Attached], ...])


def table_in_payload(data: bytes | memoryview) -> Table:
    """Returns the attachments of packed arguments of any release, or of a function whose spec does not state them.

    The table is empty if it is missing or damaged.
    """
    table = table_of(data)
    return _table_in_opcodes(data) if table is None else table


def _table_in_opcodes(data: bytes | memoryview) -> Table:
    try:
        head = items.header(data) if data[:4] == items.MAGIC else data
        if head[:1] != _PUSH_BYTES or head[5:9] != _MAGIC:
            return ()
        rows = _decoder.decode(head[9 : 5 + int.from_bytes(head[1:5], "little")])
    except (ValueError, RecursionError, msgspec.DecodeError):
        return ()
    return tuple((position, Attached(old.code, old.data)) for position, old in rows)
