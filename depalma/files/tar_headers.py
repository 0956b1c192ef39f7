"""Encodes the header of a member of a tar archive in the PAX format of POSIX.

`TarInfo.tobuf` gives the same, but takes longer than it takes to open, read and hash a small file.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Mapping
from functools import lru_cache

#: Name, mode, user, group, size, time, checksum, kind, link and format. The fields after these stay empty.
_FIELDS = struct.Struct("100s8s8s8s12s12s8s1s100s8s")
_CHECKSUM = slice(148, 156)
_BLOCK_BYTES = 512
_NAME_BYTES = 100
_MAX_SIZE_BYTES = 8**11 - 1


def header(name: str, kind: bytes, mode: int, size_bytes: int, link: str, extended: Mapping[str, str]) -> bytes:
    """Returns a header without an owner. What does not fit into its fields joins the `extended` ones."""
    extended = dict(extended)
    for key, text in (("path", name), ("linkpath", link)):
        if len(text) > _NAME_BYTES or not text.isascii():
            extended[key] = text
    if size_bytes > _MAX_SIZE_BYTES:
        extended["size"], size_bytes = str(size_bytes), 0
    own = _block(name, kind, mode, size_bytes, link)
    if not extended:
        return own
    try:
        records = b"".join([_record(key, text.encode()) for key, text in extended.items()])
    except UnicodeEncodeError:  # A name is not UTF-8.
        records = b"".join(
            _record(key, os.fsencode(text)) for key, text in ({"hdrcharset": "BINARY"} | extended).items()
        )
    return _extended_block(len(records)) + records + padding(len(records)) + own


def padding(size_bytes: int) -> bytes:
    """Returns the zeros that follow contents of this size."""
    return bytes(-size_bytes % _BLOCK_BYTES)


def _record(key: str, value: bytes) -> bytes:
    """Returns a line of an extended header. It begins with its length, which counts its own digits too."""
    rest = b" %s=%s\n" % (key.encode(), value)
    digits = len(str(len(rest) + len(str(len(rest)))))
    return b"%d%s" % (len(rest) + digits, rest)


@lru_cache
def _extended_block(size_bytes: int) -> bytes:
    return _block("././@PaxHeader", b"x", 0, size_bytes, "")


def _block(name: str, kind: bytes, mode: int, size_bytes: int, link: str) -> bytes:
    fields = _FIELDS.pack(
        name.encode("ascii", "replace"), b"%07o" % mode, b"0000000", b"0000000", b"%011o" % size_bytes, b"00000000000",
        b" " * 8, kind, link.encode("ascii", "replace"), b"ustar\x0000",
    )  # fmt: skip
    checksum = b"%06o\0 " % sum(fields)
    return (fields[: _CHECKSUM.start] + checksum + fields[_CHECKSUM.stop :]).ljust(_BLOCK_BYTES, b"\0")
