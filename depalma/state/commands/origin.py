"""Who asked for a command, and how that is sent with it in the log. [pure]

A command is a msgpack array. Its origin and the origin's length are two further items, which releases without origins
skip like any field that they do not know: they apply the same command with the same outcome. That they are there is
told by the array's header, which is then the long one that no encoder uses for so few items.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct


class Origin(Struct, frozen=True, array_like=True, gc=False):
    """Who sent a request. Fields are only added, at the end, with a default."""

    user: str
    proven: bool
    token: str  #: its id
    address: str
    action: str = ""  #: of a request that has no command of its own, such as a snapshot
    target: str = ""
    login: str = ""  #: with the shared token, the client's account; `user` may be somebody for whom it submits


_ARRAY_16, _ARRAY_32, _UINT_16 = 0xDC, b"\xdd", b"\xcd"
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Origin).decode


def with_origin(command: bytes, origin: Origin | None) -> bytes:
    """Appends the origin and its length to an encoded log command, marking that by a 32-bit array header."""
    if origin is None:
        return command
    items, start = (int.from_bytes(command[1:3]), 3) if command[0] == _ARRAY_16 else (command[0] & 0x0F, 1)
    added = _encode(origin)
    return b"".join((_ARRAY_32, (items + 2).to_bytes(4), command[start:], added, _UINT_16, len(added).to_bytes(2)))


def split_origin(data: bytes) -> tuple[bytes, Origin | None]:
    """Undoes `with_origin`. Returns the bytes unchanged, and None, if they carry no valid origin."""
    if data[:1] != _ARRAY_32:
        return data, None
    items, end = int.from_bytes(data[1:5]) - 2, -3 - int.from_bytes(data[-2:])
    try:
        return _ARRAY_32 + items.to_bytes(4) + data[5:end], _decode(data[end:-3])
    except (msgspec.MsgspecError, UnicodeDecodeError, OverflowError):
        return data, None
